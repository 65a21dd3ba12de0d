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
)

func TestTheJanitorLeavesAHealthyBucketAlone(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		ops := i.journal()
		report := i.janitor()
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
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		i.runJanitorEvery(time.Minute)
		before, err := i.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		ops := i.journal()
		runs := i.cluster.JanitorRuns()
		require.NoError(t, after(t.Context(), time.Minute+time.Second))
		synctest.Wait()
		assert.Equal(t, runs+1, i.cluster.JanitorRuns())
		assert.Equal(t, map[string]int{"query": 3}, countByKind(ops()))
		after, err := i.cluster.buckets.Get(t.Context(), "orders")
		require.NoError(t, err)
		assert.Equal(t, before, after)
	})
}

func TestTheJanitorRepairsInTwoPhases(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		i.damage(m[0].Active(), 0, mcbp.VBucketDead)
		i.damage(m[1][1], 1, mcbp.VBucketMissing)
		stray := lists.Exclude(vbmap.Chain{"n0", "n1", "n2"}, m[2]...)[0]
		active := i.world.nodes[m[2].Active()].copies[2]
		i.world.nodes[stray].copies[2] = &fakeCopy{state: mcbp.VBucketReplica, high: active.high, log: active.log}
		i.world.replications[m[3][1]].set(3, "") // a stream is lost
		i.world.replications[m[1][1]].set(1, "")

		ops := i.journal()
		report := i.janitor()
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
		assert.Equal(t, m, i.chains())
		assert.Equal(t, i.before, i.world.data())
		assert.Zero(t, i.janitor().Fixes(), "once is enough")
	})
}

// The janitor must wait as long as fencing may take, or it would not learn which takeover is still open.
func TestAPreparationWaitsForItsFences(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.damage(i.chains()[0].Active(), 0, mcbp.VBucketDead)
		node := i.chains()[0][1]
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "prepare" || op.Node != node {
				return nil
			}
			if err := after(ctx, dcp.Limits{}.PrepareTime()); err != nil {
				return err
			}
			return &dcp.UnfencedError{VBs: []uint16{0}, Err: errInjected}
		})
		report := i.janitor()
		var unknown *UnknownVBucket
		require.ErrorAs(t, report.Buckets[0].Held[0], &unknown)
		assert.Equal(t, []string{node}, unknown.Nodes)
		assert.ErrorContains(t, report.Problem(), "node "+node+": ")
		i.world.setGate(nil)
		require.NoError(t, i.janitor().Problem())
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
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.janitor()
		i.world.mu.Lock()
		i.world.nodes["n1"].admits = false
		i.world.mu.Unlock()
		ops := i.journal()
		for range 2 {
			report, err := i.cluster.janitor.Run(t.Context(), janitor.Request{Reason: janitor.ReasonPeriodic})
			require.NoError(t, err)
			require.NoError(t, report.Problem())
			assert.Equal(t, []string{"n1"}, admittedNodes(ops()))
		}
	})
}

// A recreated copy is empty, so its consumers would roll back to nothing.
func TestStreamsFromALostCopyAreClosedBeforeItIsRecreated(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		lost := i.world.nodes["n0"].copies
		i.world.nodes["n0"].copies = map[uint16]*fakeCopy{}
		i.world.mu.Unlock()
		require.NotEmpty(t, lost)
		var made atomic.Int32
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node != "n0" || !strings.HasPrefix(op.What, "state") {
				return nil
			}
			made.Add(1)
			for node, r := range i.world.replications {
				assert.NotEqual(t, "n0", r.stream(op.VB), "vb %d on %s", op.VB, node)
			}
			return nil
		})
		require.NoError(t, i.janitor().Problem())
		assert.EqualValues(t, len(lost), made.Load())
		assert.Equal(t, i.before, i.world.data())
	})
}

func TestALostCopyIsNotRecreatedIfItsStreamsCannotBeClosed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		i.world.nodes["n0"].copies = map[uint16]*fakeCopy{}
		i.world.mu.Unlock()
		var refused atomic.Int32
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node == "n1" && strings.HasPrefix(op.What, "close") {
				refused.Add(1)
				return context.DeadlineExceeded
			}
			if op.Node == "n0" && strings.HasPrefix(op.What, "state") {
				assert.NotEqual(t, "n0", i.world.replications["n1"].stream(op.VB), "vb %d", op.VB)
			}
			return nil
		})
		require.Error(t, i.janitor().Problem())
		require.NotZero(t, refused.Load())
		i.world.setGate(nil)
		require.NoError(t, i.janitor().Problem())
		assert.Equal(t, i.before, i.world.data())
	})
}

// A failover cancels the janitor. The status must not list the cancelled requests as problems.
func TestACancelledJanitorRunReportsNoProblems(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.janitor()
		asked, promoting, looked := make(chan struct{}), make(chan struct{}), make(chan struct{})
		ask, promote := sync.OnceFunc(func() { close(asked) }), sync.OnceFunc(func() { close(promoting) })
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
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
		others.Go(func() { _, _ = i.cluster.Janitor(context.WithoutCancel(t.Context())) })
		<-asked
		others.Go(func() { i.failOver(failoverOf("n0")) })
		<-promoting
		status, err := i.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Problems)
		assert.Empty(t, status.Buckets[0].Held)
		close(looked)
	})
}

// However many ticks and crashes arrive while the janitor is busy, it runs only once more.
func TestHistory_27_QueuedTicksAndCrashesCauseOnlyOneJanitorRun(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		release := make(chan struct{})
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			select {
			case <-release:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		reasons := i.janitorReasons()
		cleaned := make(chan struct{})
		go func() {
			defer close(cleaned)
			_, _ = i.cluster.Janitor(context.Background())
		}()
		synctest.Wait()
		usual := i.cluster.settings.Load()
		often := *usual
		often.JanitorInterval = time.Millisecond
		i.cluster.settings.Store(&often)
		require.NoError(t, i.cluster.control.SettingsChanged(t.Context()))
		require.NoError(t, after(t.Context(), 100*time.Millisecond))
		i.cluster.settings.Store(usual)
		require.NoError(t, i.cluster.control.SettingsChanged(t.Context()))
		for range 100 {
			i.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{Link: dcp.Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}, Reason: errInjected})
		}
		require.NoError(t, after(t.Context(), time.Second))
		close(release)
		<-cleaned
		require.NoError(t, after(t.Context(), time.Minute))
		assert.Equal(t, []string{janitor.ReasonDemand, "link lost"}, reasons())
	})
}
