package rebalance

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

// These tests interrupt a rebalance at its operations, one after another: every state change, stream, question, takeover and
// publication that it makes; which of them, -points says. Afterwards the janitor must have repaired what it can, no vbucket may have lost
// data or ever had two actives, and another rebalance must complete.

// interrupted is a cluster of fakes in the middle of a rebalance from three nodes to four with one leaving.
type interrupted struct {
	t       *testing.T
	world   *fakeWorld
	store   store.Store
	cluster *Cluster
	before  map[uint16]uint64
	// retry is for those that are opened again.
	retry  RetryConfig
	limits Limits
	// resumes makes the next manager go on with a rebalance, as if all nodes had agents of their own.
	resumes bool
}

func newInterrupted(t *testing.T, vbuckets int) *interrupted {
	i := &interrupted{t: t, world: newFakeWorld(4), store: store.NewMemory()}
	i.openWith(3, BucketConfig{VBuckets: vbuckets, Replicas: 1})
	i.addNode()
	return i
}

// openWith manages the first nodes, with a bucket on them that has documents.
func (i *interrupted) openWith(nodes int, bucket BucketConfig) {
	i.open(nodes)
	bucket.Name = "orders"
	require.NoError(i.t, i.cluster.CreateBucket(i.t.Context(), bucket))
	i.world.write(100)
	i.before = i.world.data()
	require.Len(i.t, i.before, bucket.VBuckets)
}

// open manages the first nodes.
func (i *interrupted) open(nodes int) {
	config := Config{Store: i.store, JanitorInterval: 24 * time.Hour, Limits: i.limits}
	for n := range nodes {
		config.Nodes = append(config.Nodes, fakeNodeNamed(n))
	}
	config, err := settings.Check(config)
	require.NoError(i.t, err)
	buckets, err := store.NewBuckets(i.t.Context(), i.store)
	require.NoError(i.t, err)
	cluster := newCluster(config, buckets, i.world.network)
	cluster.control.Resumes = func() bool { return i.resumes }
	i.cluster, err = cluster.start(i.t.Context())
	require.NoError(i.t, err)
}

// records reports whether the store has a rebalance that somebody may go on with.
func (i *interrupted) records() bool {
	_, _, err := i.store.Get(i.t.Context(), "running")
	if !errors.Is(err, store.ErrNotFound) {
		require.NoError(i.t, err)
	}
	return err == nil
}

func (i *interrupted) addNode() {
	require.NoError(i.t, i.cluster.AddNode(i.t.Context(), fakeNodeNamed(3)))
}

func fakeNodeNamed(n int) Node {
	return Node{Name: fmt.Sprintf("n%d", n), Addr: fmt.Sprintf("127.0.0.1:%d", 5000+n)}
}

// request swaps node n0 for n3.
var request = Request{Keep: []string{"n1", "n2", "n3"}}

func (i *interrupted) start() *Run {
	run, err := i.cluster.Rebalance(i.t.Context(), request)
	require.NoError(i.t, err)
	return run
}

func (i *interrupted) close() {
	require.NoError(i.t, i.cluster.Close(context.Background()))
}

// repaired lets the janitor look after the cluster and completes the rebalance.
func (i *interrupted) repaired() {
	i.t.Helper()
	i.world.setGate(nil)
	janitor, err := i.cluster.Janitor(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, janitor.Problem())
	require.Equal(i.t, i.before, i.world.data(), "after the janitor")
	i.requireStreams()
	repaired, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	again, err := i.cluster.Janitor(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, again.Problem())
	require.Zero(i.t, again.Fixes(), "once is enough")
	settled, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	require.Equal(i.t, repaired, settled)
	report, err := i.start().Wait(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, report.Err)
	require.Equal(i.t, i.before, i.world.data())
	require.Empty(i.t, i.world.wrong)
	m, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	require.True(i.t, m.Balanced(request.Keep...))
	require.Empty(i.t, i.world.nodes["n0"].copies)
}

// requireStreams checks that every replica has its stream, and that there is no other.
func (i *interrupted) requireStreams() {
	i.t.Helper()
	m, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	wanted, live := map[string]map[uint16]string{}, map[string]map[uint16]string{}
	for node, r := range i.world.replications {
		wanted[node], live[node] = map[uint16]string{}, map[uint16]string{}
		r.mu.Lock()
		for vb, producer := range r.streams {
			live[node][vb] = producer
		}
		r.mu.Unlock()
	}
	for vb, chain := range m {
		for _, replica := range chain.Replicas() {
			wanted[replica][uint16(vb)] = chain.Active()
		}
	}
	require.Equal(i.t, wanted, live)
}

// everyPoint calls interrupt for operations of a rebalance, all or a sample, with a gate that lets it do something at that
// operation.
func everyPoint(t *testing.T, interrupt func(t *testing.T, i *interrupted, at int)) {
	t.Helper()
	t.Parallel()
	var operations []fakeOp
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 3)
		defer i.close()
		done := i.journal()
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		operations = done()
	})
	require.Greater(t, len(operations), 50)
	for _, at := range pointsOf(t, operations) {
		synctest.Test(t, func(t *testing.T) {
			defer logPoint(t, at)
			i := newInterrupted(t, 3)
			defer func() { i.close() }()
			interrupt(t, i, at)
		})
		if t.Failed() {
			return
		}
	}
}

var errInjected = errors.New("injected")

func TestARebalanceThatFailsAtAnyPoint(t *testing.T) {
	failed := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				return errInjected
			}
			return nil
		})
		began := time.Now()
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 10*time.Second)
		if report.Outcome == Failed {
			failed++
			assert.Contains(t, report.Cause[len(report.Cause)-1], errInjected.Error())
		}
		i.repaired()
	})
	assertOften(t, failed)
}

// An operation that is never answered ends in a failure that says what was waited for, and is fenced.
func TestARebalanceThatHangsAtAnyPoint(t *testing.T) {
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 15*time.Minute)
		if report.Outcome == Failed {
			assert.NotEmpty(t, report.Cause)
		}
		i.repaired()
	})
}

func TestARebalanceThatIsStoppedAtAnyPoint(t *testing.T) {
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		stopAt(t, i, at, func(ctx context.Context) error { return after(ctx, time.Millisecond) })
	})
}

// Also one that hangs, in a takeover for example, stops in time.
func TestARebalanceThatHangsIsStoppedAtAnyPoint(t *testing.T) {
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		stopAt(t, i, at, func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		})
	})
}

// stopAt stops the rebalance while it is at an operation that takes as long as hold does.
func stopAt(t *testing.T, i *interrupted, at int, hold func(ctx context.Context) error) {
	reached := make(chan struct{})
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Number == at {
			close(reached)
			return hold(ctx)
		}
		return nil
	})
	run := i.start()
	reaches(t, run, reached)
	began := time.Now()
	require.NoError(t, run.Stop(t.Context()))
	assert.LessOrEqual(t, time.Since(began), 10*time.Second)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	assert.NotEqual(t, Failed, report.Outcome)
	i.repaired()
}

// hangAt lets a rebalance or failover hang at one of its operations, and at all that come after it.
func (i *interrupted) hangAt(at int) (reached <-chan struct{}) {
	hit := make(chan struct{})
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Number < at {
			return nil
		}
		if op.Number == at {
			close(hit)
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
	return hit
}

// reaches waits until a rebalance has reached a point. It returns false if the rebalance ends without: it may take fewer
// operations this time. ended is closed when somebody who waits for the rebalance has an answer.
func reaches(t *testing.T, run *Run, reached <-chan struct{}) (did bool, ended <-chan struct{}) {
	t.Helper()
	answered := make(chan struct{})
	go func() {
		_, _ = run.Wait(t.Context())
		close(answered)
	}()
	select {
	case <-reached:
		return true, answered
	case <-answered:
		return false, answered
	}
}

// The manager dies and another one takes over its store.
func TestAManagerThatDiesAtAnyPoint(t *testing.T) {
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		reached := i.hangAt(at)
		_, ended := reaches(t, i.start(), reached)
		i.close()
		<-ended
		i.world.setGate(nil)
		i.open(4)
		i.repaired()
	})
}

// A process dies while it is needed. Its supervisor starts it again; the rebalance fails and says so to whoever waits,
// unless the process was not needed.
func TestAProcessThatDiesAtAnyPoint(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for _, name := range []string{orchestrator.Name, "members", "agent/orders/n1"} {
		t.Run(name, func(t *testing.T) {
			everyPoint(t, func(t *testing.T, i *interrupted, at int) {
				var victim *actors.PID
				i.world.setGate(func(ctx context.Context, op fakeOp) error {
					if op.Number == at {
						victim = i.cluster.system.Whereis(name)
						victim.Exit(errInjected)
						victim.Kill() // of those that trap exits
					}
					return ctx.Err()
				})
				began := time.Now()
				run, err := i.cluster.Rebalance(t.Context(), request)
				if err == nil {
					_, err = run.Wait(t.Context())
				}
				assert.Less(t, time.Since(began), time.Minute)
				if name == "agent/orders/n1" {
					require.NoError(t, err)
				}
				require.NoError(t, after(t.Context(), time.Second), "let the supervisor restart it")
				i.repaired()
			})
		})
	}
}

// A replication's crash ends the rebalance in the moment in which it is told, whatever the moves are doing.
func TestAReplicationThatCrashesAtAnyPoint(t *testing.T) {
	failed := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		crash := dcp.ReplicationCrashed{
			Link:   dcp.Replication{Bucket: "orders", Producer: "n1", Consumer: "n2"},
			Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
		}
		var told time.Time
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				told = time.Now()
				i.cluster.ReplicationEvents().Publish(crash)
			}
			return nil
		})
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		if report.Outcome == Failed {
			failed++
			assert.Equal(t, told, report.Ended)
			assert.ErrorIs(t, report.Err, errInjected)
			assert.Contains(t, report.Err.Error(), "replication n1→n2/0: consumer connection crashed: injected")
		}
		i.repaired()
	})
	assertOften(t, failed)
}

// points says where the tests named "at any point" interrupt what they watch. A rebalance of three vbuckets has about a hundred
// operations, many of them alike.
var points = flag.String("points", long.Choose("two", "sample"),
	"operations at which rebalances and failovers are interrupted: all, a sample with one of each kind, two, or their numbers, separated by commas")

// pointsOf is the numbers of the operations that -points chooses.
func pointsOf(t *testing.T, operations []fakeOp) []int {
	t.Helper()
	var chosen []int
	switch *points {
	case "all":
		for _, op := range operations {
			chosen = append(chosen, op.Number)
		}
	case "sample":
		seen := map[string]bool{}
		for _, i := range seeds.Rand().Perm(len(operations)) {
			if op := operations[i]; !seen[op.What] {
				seen[op.What] = true
				chosen = append(chosen, op.Number)
			}
		}
	case "two":
		for _, i := range seeds.Rand().Perm(len(operations))[:2] {
			chosen = append(chosen, operations[i].Number)
		}
	default:
		for number := range strings.SplitSeq(*points, ",") {
			at, err := strconv.Atoi(number)
			require.NoError(t, err, "-points")
			chosen = append(chosen, at)
		}
	}
	slices.Sort(chosen)
	t.Logf("%d of %d operations", len(chosen), len(operations))
	return chosen
}

// logPoint says how to have a failure again.
func logPoint(t *testing.T, at int) {
	t.Helper()
	if t.Failed() {
		t.Logf("interrupted at operation %d: -points %d", at, at)
	}
}

// assertOften checks that the interesting case came up at many operations, or at some of a sample.
func assertOften(t *testing.T, times int) {
	t.Helper()
	switch *points {
	case "all":
		assert.Greater(t, times, 10)
	case "sample":
		assert.Positive(t, times)
	}
}
