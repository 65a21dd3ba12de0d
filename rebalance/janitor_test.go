package rebalance

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/race"
)

func TestTheJanitorLeavesAHealthyBucketAlone(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		ops := fc.journal()
		report := fc.janitor()
		require.NoError(t, report.Problem())
		assert.Zero(t, report.Fixes())
		done := countByKind(ops())
		for what := range done {
			assert.Contains(t, []string{"prepare", "query", "release", "configuration"}, what)
		}
	})
}

// It takes no epoch and writes nothing.
func TestAPeriodicRunWithNothingToRepairOnlyReads(t *testing.T) {
	race.Slow(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		fc.runJanitorEvery(time.Minute)
		before, err := fc.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		ops := fc.journal()
		runs := fc.cluster.JanitorRuns()
		require.NoError(t, after(t.Context(), time.Minute+time.Second))
		synctest.Wait()
		assert.Equal(t, runs+1, fc.cluster.JanitorRuns())
		assert.Equal(t, map[string]int{"query": 3}, countByKind(ops()))
		after, err := fc.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		assert.Equal(t, before, after)
	})
}

func TestTheJanitorRepairsInTwoPhases(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		fc.damage(m[0].Active(), 0, mcbp.VBucketDead)
		fc.damage(m[1][1], 1, mcbp.VBucketMissing)
		stray := lists.Exclude(vbmap.Chain{"n0", "n1", "n2"}, m[2]...)[0]
		active := fc.world.nodes[m[2].Active()].copies[2]
		fc.world.nodes[stray].copies[2] = &fakeCopy{state: mcbp.VBucketReplica, high: active.high, log: active.log}
		fc.world.replications[m[3][1]].set(3, "") // a stream is lost
		fc.world.replications[m[1][1]].set(1, "")

		ops := fc.journal()
		report := fc.janitor()
		require.NoError(t, report.Problem())
		b := report.Buckets[0]
		assert.Equal(t, 2, b.States)
		assert.Equal(t, 1, b.Deletions)
		assert.Equal(t, 2, b.Streams)
		assert.Equal(t, 0, b.Chains)
		assert.Equal(t, 5, report.Fixes())
		lastState, firstOpen := 0, len(ops())
		for at, op := range ops() {
			switch op.What {
			case "open":
				firstOpen = min(firstOpen, at)
			case "state active", "state replica", "delete", "close":
				lastState = at
			}
		}
		assert.Less(t, lastState, firstOpen, "no stream opens before every state is set: %v", ops())
		assert.Equal(t, m, fc.chains())
		assert.Equal(t, fc.before, fc.world.data())
		assert.Zero(t, fc.janitor().Fixes(), "once is enough")
	})
}

// The janitor must wait as long as fencing may take, or it would not learn which
// takeover is still open.
func TestJanitorWaitsForFencingDuringPrepare(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.damage(fc.chains()[0].Active(), 0, mcbp.VBucketDead)
		node := fc.chains()[0][1]
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "prepare" || op.Node != node {
				return nil
			}
			if err := after(ctx, dcp.Limits{}.PrepareTime()); err != nil {
				return err
			}
			return &dcp.UnfencedError{VBs: []uint16{0}, Err: errInjected}
		})
		report := fc.janitor()
		var unknown *UnknownVBucket
		require.ErrorAs(t, report.Buckets[0].Held[0], &unknown)
		assert.Equal(t, []string{node}, unknown.Nodes)
		assert.ErrorContains(t, report.Problem(), "node "+node+": ")
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
	})
}

// admittedNodes returns the nodes on which traffic was enabled.
func admittedNodes(ops []fakeOp) (nodes []string) {
	for _, op := range ops {
		if op.What == "enable traffic" {
			nodes = append(nodes, op.Node)
		}
	}
	return nodes
}

func TestThePeriodicJanitorEnablesTrafficThatWasDisabled(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.janitor()
		fc.world.mu.Lock()
		fc.world.nodes["n1"].admits = false
		fc.world.mu.Unlock()
		ops := fc.journal()
		for range 2 {
			report, err := fc.cluster.janitor.Run(t.Context(), janitor.Request{Mode: janitor.Check})
			require.NoError(t, err)
			require.NoError(t, report.Problem())
			assert.Equal(t, []string{"n1"}, admittedNodes(ops()))
		}
	})
}

// A recreated copy is empty, so its consumers would roll back to nothing.
func TestStreamsFromALostCopyAreClosedBeforeItIsRecreated(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		lost := fc.world.nodes["n0"].copies
		fc.world.nodes["n0"].copies = map[uint16]*fakeCopy{}
		fc.world.mu.Unlock()
		require.NotEmpty(t, lost)
		var made atomic.Int32
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node != "n0" || !strings.HasPrefix(op.What, "state") {
				return nil
			}
			made.Add(1)
			for node, r := range fc.world.replications {
				assert.NotEqual(t, "n0", r.stream(op.VB), "vb %d on %s", op.VB, node)
			}
			return nil
		})
		require.NoError(t, fc.janitor().Problem())
		assert.EqualValues(t, len(lost), made.Load())
		assert.Equal(t, fc.before, fc.world.data())
	})
}

func TestALostCopyIsNotRecreatedIfItsStreamsCannotBeClosed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		fc.world.nodes["n0"].copies = map[uint16]*fakeCopy{}
		fc.world.mu.Unlock()
		var refused atomic.Int32
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node == "n1" && strings.HasPrefix(op.What, "close") {
				refused.Add(1)
				return context.DeadlineExceeded
			}
			if op.Node == "n0" && strings.HasPrefix(op.What, "state") {
				assert.NotEqual(t, "n0", fc.world.replications["n1"].stream(op.VB), "vb %d", op.VB)
			}
			return nil
		})
		require.Error(t, fc.janitor().Problem())
		require.NotZero(t, refused.Load())
		fc.world.setGate(nil)
		require.NoError(t, fc.janitor().Problem())
		assert.Equal(t, fc.before, fc.world.data())
	})
}

// A failover cancels the janitor. The status must not list the cancelled requests as problems.
func TestACancelledJanitorRunReportsNoProblems(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.janitor()
		asked, promoting, looked := make(chan struct{}), make(chan struct{}), make(chan struct{})
		ask, promote := sync.OnceFunc(func() { close(asked) }), sync.OnceFunc(func() { close(promoting) })
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == "n0" {
				ask()
				<-ctx.Done()
				return ctx.Err()
			}
			if op.What == "state active" {
				promote()
				<-looked
			}
			return nil
		})
		var others sync.WaitGroup
		defer others.Wait()
		others.Go(func() { _, _ = fc.cluster.Janitor(context.WithoutCancel(t.Context())) })
		<-asked
		others.Go(func() { fc.failOver(failoverOf("n0")) })
		<-promoting
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Problems)
		assert.Empty(t, status.Buckets[0].Held)
		close(looked)
	})
}

// However many ticks and crashes arrive while the janitor is busy, it runs only once more.
func TestHistory_27_QueuedTicksAndCrashesCauseOnlyOneJanitorRun(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		release := make(chan struct{})
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			select {
			case <-release:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		reasons := fc.janitorReasons()
		cleaned := make(chan struct{})
		go func() {
			defer close(cleaned)
			_, _ = fc.cluster.Janitor(context.Background())
		}()
		synctest.Wait()
		usual := fc.cluster.settings.Load()
		often := *usual
		often.JanitorInterval = time.Millisecond
		fc.cluster.settings.Store(&often)
		require.NoError(t, fc.cluster.control.SettingsChanged(t.Context()))
		require.NoError(t, after(t.Context(), 100*time.Millisecond))
		fc.cluster.settings.Store(usual)
		require.NoError(t, fc.cluster.control.SettingsChanged(t.Context()))
		for range 100 {
			fc.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
				Bucket: "orders", Producer: "n0", Consumer: "n1", Reason: errInjected,
			})
		}
		require.NoError(t, after(t.Context(), time.Second))
		close(release)
		<-cleaned
		require.NoError(t, after(t.Context(), time.Minute))
		assert.Equal(t, []string{janitor.ReasonDemand, "link lost"}, reasons())
	})
}
