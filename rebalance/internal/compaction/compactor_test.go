package compaction

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// slowEngine takes some time for every command but statistics. Its disk works for a
// while, and then hangs.
type slowEngine struct {
	takes, works time.Duration
	err          error
	began        time.Time
	// purge is that of the last compaction.
	purge time.Time
}

func (e *slowEngine) send(ctx context.Context, _, _ string, o enginecmd.Order) error {
	if stats, ok := o.Answer.(*[]enginecmd.Stat); ok {
		bytes := min(time.Since(e.began), e.works).String()
		*stats = []enginecmd.Stat{
			{"ep_io_compaction_write_bytes", bytes}, {"ep_io_total_read_bytes", bytes}, {"uptime", time.Now().String()},
		}
		return nil
	}
	if c, ok := o.Command.(enginecmd.Compact); ok {
		e.purge = c.Purge
	}
	select {
	case <-time.After(e.takes):
		return e.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// withEngine runs a test on a compactor whose bucket is being rebalanced.
func withEngine(t *testing.T, e *slowEngine, test func(t *testing.T, p *process)) {
	synctest.Test(t, func(t *testing.T) {
		buckets, err := store.NewBuckets(t.Context(), store.NewMemory())
		require.NoError(t, err)
		_, err = buckets.Create(t.Context(), store.BucketDoc{
			Name: "orders", UUID: "u", VBuckets: 1, Servers: []string{"n0", "n1"}, Map: vbmap.Map{{"n0"}}, Target: vbmap.Map{{"n1"}},
		})
		require.NoError(t, err)
		e.began = time.Now()
		test(t, newProcess(New(Options{
			Buckets: buckets, Send: e.send, Limit: 10 * time.Second, Log: slog.New(slog.DiscardHandler),
			Default:      func() (bool, int, int) { return false, 30, 1 },
			Settings:     func(context.Context, string) (bool, int) { return false, 0 },
			TombstoneAge: func(context.Context, string) (time.Duration, error) { return time.Hour, nil },
		})))
	})
}

var onlyFile = compactFile{bucketOnNode{"orders", "n0"}, 0}

func TestACompactionOnlyTimesOutWithoutProgress(t *testing.T) {
	withEngine(t, &slowEngine{takes: 50 * time.Minute, works: time.Hour}, func(t *testing.T, p *process) {
		assert.Equal(t, ended{file: onlyFile}, p.compact(t.Context(), onlyFile, nil))
	})
	hangs := &slowEngine{takes: time.Hour, works: 10 * time.Minute}
	withEngine(t, hangs, func(t *testing.T, p *process) {
		require.ErrorIs(t, p.compact(t.Context(), onlyFile, nil).err, context.DeadlineExceeded)
		assert.Equal(t, hangs.works+compactTimeout, time.Since(hangs.began))
	})
}

func TestTheListOfFilesOnlyTimesOutWithoutProgress(t *testing.T) {
	for works, answers := range map[time.Duration]int{time.Hour: 2, 20 * time.Second: 0} {
		withEngine(t, &slowEngine{takes: time.Minute, works: works}, func(t *testing.T, p *process) {
			assert.Len(t, p.findFiles(t.Context(), nil).found, answers)
		})
	}
}

func TestACompactionDuringARebalancePurgesNothing(t *testing.T) {
	e := &slowEngine{}
	withEngine(t, e, func(t *testing.T, p *process) {
		require.NoError(t, p.compact(t.Context(), onlyFile, nil).err)
		assert.EqualValues(t, 1, e.purge.Unix())
	})
}

func TestMovedCopyDoesNotCountAsCompactionFailure(t *testing.T) {
	withEngine(t, &slowEngine{err: mcbp.StatusNotMyVBucket}, func(t *testing.T, p *process) {
		assert.Equal(t, ended{file: onlyFile, skipped: true}, p.compact(t.Context(), onlyFile, nil))
	})
}
