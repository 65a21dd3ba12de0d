package rebalance

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/store"
)

const mib = 1 << 20

func TestFragmentedFilesAreCompacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}))
		events := fc.cluster.Events().Subscribe(1000)
		defer events.Close()
		ops := fc.journal()
		fc.world.mu.Lock()
		fc.world.nodes["n1"].files = map[uint16]kv.FileSize{3: {File: 10 * mib, Data: 5 * mib}, 4: {File: 10 * mib, Data: 9 * mib}}
		fc.world.mu.Unlock()
		for {
			event := <-events.C()
			if e, ok := event.(FilesCompacted); ok {
				assert.Equal(t, FilesCompacted{Bucket: "orders", Node: "n1", Files: 1, Before: 10 * mib, After: 5 * mib, At: e.At}, e)
				break
			}
		}
		<-time.After(3 * compaction.Interval)
		assert.Equal(t, 1, countByKind(ops())["compact"], "once is enough")
	})
}

// Its files may be those of another bucket of the name.
func TestAnEngineOfAnotherClusterIsNotCompacted(t *testing.T) {
	inFakes(t, 2, 2, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		ops := fc.journal()
		fc.world.mu.Lock()
		taken := fc.world.nodes["n1"]
		taken.list = `{"clusterUUID":"c2","clusterName":"production","engineUUID":"e2","rev":1}`
		fc.world.mu.Unlock()
		fc.janitor()
		fc.world.mu.Lock()
		taken.files = map[uint16]kv.FileSize{3: {File: 10 * mib, Data: 5 * mib}}
		fc.world.mu.Unlock()
		<-time.After(3 * compaction.Interval)
		assert.Zero(t, countByKind(ops())["compact"])
	})
}

func TestOnlyARunningMoveHoldsBackCompaction(t *testing.T) {
	inFakes(t, 2, 2, BucketConfig{VBuckets: 8}, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.SetThrottle(t.Context(), Throttle{MovesPerNode: 1}))
		files := map[uint16]kv.FileSize{}
		for vb, chain := range fc.chains() {
			if chain.Active() == "n1" {
				files[uint16(vb)] = kv.FileSize{File: 10 * mib, Data: mib}
			}
		}
		fc.world.mu.Lock()
		fc.world.nodes["n1"].files = files
		fc.world.mu.Unlock()
		fragmented := func() (vbs []uint16) {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			for vb, size := range files {
				if size.File > size.Data {
					vbs = append(vbs, vb)
				}
			}
			return vbs
		}
		moving := make(chan uint16, 1)
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "persistence" {
				return nil
			}
			moving <- op.VB
			<-ctx.Done()
			return context.Cause(ctx)
		})
		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		<-time.After(compaction.Interval + time.Second)
		assert.Equal(t, []uint16{<-moving}, fragmented())

		_, err = run.Wait(t.Context()) // the move makes no progress
		require.NoError(t, err)
		<-time.After(compaction.Interval + time.Second)
		assert.Empty(t, fragmented())
	})
}

func TestCompactionsThatKeepFailingAreReportedUntilTheFileIsReplaced(t *testing.T) {
	inFakes(t, 2, 2, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "compact" {
				return errors.New("checksum fail")
			}
			return nil
		})
		statusWithFile := func(size uint64) Status {
			fc.world.mu.Lock()
			fc.world.nodes["n1"].files = map[uint16]kv.FileSize{3: {File: size, Data: mib}}
			fc.world.mu.Unlock()
			<-time.After(compaction.Interval + time.Second)
			status, err := fc.cluster.Status(t.Context())
			require.NoError(t, err)
			return status
		}
		assert.Empty(t, statusWithFile(10*mib).Warnings, "once is not enough")
		status := statusWithFile(20 * mib)
		require.Len(t, status.Warnings, 1)
		assert.Regexp(t, "checksum fail.* keep-copy .* n0 --vbuckets 3", status.Warnings[0].Text)
		assert.Nil(t, status.Buckets[0].Comparison, "it is no finding")
		assert.Empty(t, statusWithFile(mib).Warnings)
	})
}
