package rebalance

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// slowDown makes opening a stream and creating a bucket take a second, so that a test can act
// during the moves, or before the first. The result counts the moves that have begun.
func (fc *fakeCluster) slowDown() (begun func() int) {
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.What == "open" || op.What == "create bucket" {
			return after(ctx, time.Second)
		}
		return nil
	})
	events := fc.cluster.Events().Subscribe(1000)
	fc.t.Cleanup(events.Close)
	count := 0
	return func() int {
		for {
			select {
			case event := <-events.C():
				if _, ok := event.(MoveStarted); ok {
					count++
				}
			default:
				return count
			}
		}
	}
}

func (fc *fakeCluster) state() State {
	fc.t.Helper()
	state, err := fc.cluster.State(fc.t.Context())
	require.NoError(fc.t, err)
	return state
}

func (r *Run) now() (p Progress) {
	for p = range r.Progress() {
		break
	}
	return p
}

// hasEnded reports whether there is a report.
func (r *Run) hasEnded() bool {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := r.Wait(ctx)
	return err == nil
}

func TestAPauseLetsRunningMovesEndAndStartsNoOthers(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.cluster.limits.Schedule.MovesPerNode = 1
		begun := fc.slowDown()
		run := fc.start()
		assert.Equal(t, Rebalancing, run.now().State)
		actortest.Elapse(1500 * time.Millisecond)
		flying := begun()
		require.Positive(t, flying)
		require.NoError(t, run.Pause(t.Context()))
		require.NoError(t, run.Pause(t.Context()), "once more")
		assert.Equal(t, Paused, fc.state())
		assert.Equal(t, Paused, run.now().State)
		actortest.Elapse(time.Hour)
		assert.Equal(t, flying, begun(), "nothing begins in an hour")
		assert.Equal(t, flying, run.now().MovesDone, "what was under way has ended")
		_, err := fc.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, ErrRebalanceRunning)

		require.NoError(t, run.Resume(t.Context()))
		require.NoError(t, run.Resume(t.Context()), "once more")
		assert.Equal(t, Rebalancing, run.now().State)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, report.MovesPlanned, report.Moves)
		assert.Equal(t, fc.before, fc.world.data())
		assert.Equal(t, Idle, run.now().State)
		require.ErrorIs(t, run.Pause(t.Context()), ErrNotRunning)
		require.ErrorIs(t, run.Resume(t.Context()), ErrNotRunning)
	})
}

func TestAPauseAlsoHoldsBackTheFirstMove(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		begun := fc.slowDown()
		run := fc.start()
		require.NoError(t, run.Pause(t.Context()))
		actortest.Elapse(time.Hour)
		assert.Zero(t, begun())
		require.NoError(t, run.Resume(t.Context()))
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Positive(t, begun())
	})
}

func TestPausedRebalanceCanBeStopped(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		begun := fc.slowDown()
		run := fc.start()
		require.NoError(t, run.Pause(t.Context()))
		actortest.Elapse(time.Minute)
		began := time.Now()
		require.NoError(t, run.Stop(t.Context()))
		assert.LessOrEqual(t, time.Since(began), 10*time.Second)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Stopped, report.Outcome)
		assert.Zero(t, begun())
		fc.requireRecovery()
	})
}

func TestACrashEndsAPausedRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.slowDown()
		run := fc.start()
		require.NoError(t, run.Pause(t.Context()))
		actortest.Elapse(time.Minute)
		fc.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
			Bucket: "orders", Producer: "n1", Consumer: "n2",
			Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
		})
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Failed, report.Outcome)
		require.ErrorIs(t, report.Err, errInjected)
		actortest.Elapse(time.Second)
		fc.requireRecovery()
	})
}

// A rebalance that is paused at any of its operations, and resumed later, completes normally.
func TestARebalanceThatIsPausedAtAnyPoint(t *testing.T) {
	race.Never(t)
	pauses := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		run := (*Run)(fc.cluster.control.NewRun())
		paused := make(chan error, 1)
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				go func() { paused <- run.Pause(context.Background()) }()
			}
			return nil
		})
		order := rebalancer.Order{Kind: rebalancer.Rebalance, Request: request}
		require.NoError(t, fc.cluster.control.Start(t.Context(), run.start(), order))
		actortest.Elapse(time.Minute)
		select {
		case err := <-paused:
			if err == nil {
				err = run.Resume(t.Context())
			}
			if !errors.Is(err, ErrNotRunning) { // the last operations come after the last move
				require.NoError(t, err)
				pauses++
			}
		default: // it took fewer operations this time
		}
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.requireRecovery()
	})
	assertOften(t, pauses)
}

// A rebalance that is stopped ends within this time, whatever it waits for.
const stopBound = 10 * time.Second

// stopPoints lists every kind of answer that a rebalance waits for: from a node, from the
// replications into it, or from the store. The test fails if a rebalance waits for a kind that is
// missing here.
var stopPoints = []string{
	"create bucket", "warm-up", "enable traffic", "query", "look", "prepare", "state replica", "state active", "open", "close", "seqno",
	"estimate", "persistence", "takeover", "takeover with the consumer pending",
	"takeover with nobody active", "takeover that has happened", "delete", "release",
	"configuration", "node list", "shut",
	"store get", "store set", "store list",
}

// gatedStore blocks the operations that a test selects.
type gatedStore struct {
	store.Store
	mu   sync.Mutex
	gate func(ctx context.Context, what string) error
}

func (s *gatedStore) setGate(gate func(ctx context.Context, what string) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gate = gate
}

func (s *gatedStore) pass(ctx context.Context, what string) error {
	s.mu.Lock()
	gate := s.gate
	s.mu.Unlock()
	if gate == nil {
		return ctx.Err()
	}
	return gate(ctx, what)
}

func (s *gatedStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	if err := s.pass(ctx, "store get"); err != nil {
		return nil, 0, err
	}
	return s.Store.Get(ctx, key)
}

func (s *gatedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if err := s.pass(ctx, "store set"); err != nil {
		return 0, err
	}
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func (s *gatedStore) List(ctx context.Context, prefix string) ([]store.Entry, error) {
	if err := s.pass(ctx, "store list"); err != nil {
		return nil, err
	}
	return s.Store.List(ctx, prefix)
}

// A rebalance from n0, n1, n2 to n1, n2, n3 is stopped while the first, and while the last, of each
// kind hangs.
func TestStopAtEverySuspensionPoint(t *testing.T) {
	long.Only(t)
	race.Never(t)
	seen := map[string]int{}
	synctest.Test(t, func(t *testing.T) {
		fc := newGated(t)
		defer func() { fc.close() }()
		var mu sync.Mutex
		fc.gate(func(_ context.Context, what string) error {
			mu.Lock()
			defer mu.Unlock()
			seen[what]++
			return nil
		})
		fc.damageOneStream()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.gate(nil)
	})
	for what := range seen {
		require.Contains(t, stopPoints, what, "a wait that has no row here")
	}
	for _, point := range stopPoints {
		require.Positive(t, seen[point], point)
		for _, at := range []int{1, max(1, seen[point])} {
			t.Run(fmt.Sprintf("%s %d", point, at), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					fc := newGated(t)
					defer func() { fc.close() }()
					fc.damageOneStream()
					fc.stopsAt(point, at)
				})
			})
		}
	}
}

type gatedWorld struct {
	*fakeCluster
	gated *gatedStore
}

func newGated(t *testing.T) *gatedWorld {
	fc := newFakeCluster(t, 3)
	fc.close()
	gated := &gatedStore{Store: fc.store}
	fc.store = gated
	fc.open(4)
	synctest.Wait() // the janitor's first run
	return &gatedWorld{fc, gated}
}

// gate is called for every operation, of the nodes and of the store.
func (fc *gatedWorld) gate(gate func(ctx context.Context, what string) error) {
	fc.gated.setGate(gate)
	if gate == nil {
		fc.world.setGate(nil)
		return
	}
	fc.world.setGate(func(ctx context.Context, op fakeOp) error { return gate(ctx, op.What) })
}

// damageOneStream gives the janitor at the beginning of the rebalance something to do.
func (fc *gatedWorld) damageOneStream() {
	chain := fc.chains()[0]
	fc.world.replications[chain[1]].set(0, "")
}

func (fc *gatedWorld) stopsAt(point string, at int) {
	t := fc.t
	reached := make(chan struct{})
	var mu sync.Mutex
	count := 0
	fc.gate(func(ctx context.Context, what string) error {
		mu.Lock()
		if what == point {
			count++
		}
		here := what == point && count == at
		mu.Unlock()
		if !here {
			return nil
		}
		close(reached)
		<-ctx.Done()
		return context.Cause(ctx)
	})
	run := fc.start()
	reaches(t, run, reached)
	began := time.Now()
	require.NoError(t, run.Stop(t.Context()))
	assert.LessOrEqual(t, time.Since(began), stopBound)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	assert.NotEqual(t, Failed, report.Outcome)
	fc.gate(nil)
	fc.requireRecovery()
}
