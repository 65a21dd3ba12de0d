package bucketworker

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/supervisor"
)

// sleeper is the engine of a node that does nothing until it is awake. Replications into it may
// still be open.
type sleeper struct {
	engineconn.KV
	Replications
	awake  atomic.Bool
	closed bool
	states map[uint16]mcbp.VBucketState
}

var errAsleep = errors.New("asleep")

func (s *sleeper) Disconnect(context.Context) error {
	if !s.awake.Load() {
		return errAsleep
	}
	s.closed = true
	return nil
}

// Stats shows that no application streams from the node.
func (*sleeper) Stats(context.Context, string, func(key, value string)) error { return nil }

func (s *sleeper) VBucketStates(context.Context) (map[uint16]kv.VBucketInfo, error) {
	copies := map[uint16]kv.VBucketInfo{}
	for vb, state := range s.states {
		copies[vb] = kv.VBucketInfo{State: state}
	}
	return copies, nil
}

func (s *sleeper) SetVBucket(_ context.Context, vb uint16, state mcbp.VBucketState, _ [][]string) error {
	if !s.closed {
		return errors.New("a takeover could still make it active")
	}
	s.states[vb] = state
	return nil
}

func (s *sleeper) Close() error { return nil }

func TestAFailedOverNodeIsDemotedWhenItRespondsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const active, replica, dead = mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketDead
		s := &sleeper{states: map[uint16]mcbp.VBucketState{1: active, 2: active, 3: replica}}
		system := actors.NewSystem(actors.Options{})
		f := New(Options{
			System: system, Log: slog.New(slog.DiscardHandler),
			Dial: func(string, string) (engineconn.KV, error) { return s, nil },
			Replicate: func(string, string, Settings) (supervisor.ChildSpec, Replications, error) {
				return supervisor.ChildSpec{}, s, nil
			},
		})
		_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{f.Child()}}))
		require.NoError(t, err)
		defer func() { require.NoError(t, system.Close(context.Background())) }()
		for range 2 { // the second replaces the first
			done, err := f.Demote(t.Context(), "orders", "n1", []uint16{1, 3}, 0)
			require.NoError(t, err)
			assert.Equal(t, Demotion{Trying: true}, done)
		}
		actortest.Elapse(time.Minute)
		s.awake.Store(true)
		actortest.Elapse(time.Second)
		assert.Equal(t, map[uint16]mcbp.VBucketState{1: dead, 2: active, 3: replica}, s.states)
		done, err := f.Demote(t.Context(), "orders", "n1", []uint16{1, 2}, 0)
		require.NoError(t, err)
		assert.Equal(t, Demotion{Active: []uint16{2}}, done)

		s.awake.Store(false)
		s.states[1] = active
		_, err = f.Demote(t.Context(), "orders", "n1", []uint16{1}, 0)
		require.NoError(t, err)
		f.Suspend()
		s.awake.Store(true)
		actortest.Elapse(time.Minute)
		assert.Equal(t, active, s.states[1], "nobody commands any more")
	})
}

// A request outlives its caller. So an interrupted janitor run's demotion may still be starting
// when the operation that has interrupted the run asks for its own.
func TestADemotionReplacesOneThatIsStillStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, system := &sleeper{}, actors.NewSystem(actors.Options{})
		f := New(Options{
			System: system, Log: slog.New(slog.DiscardHandler),
			Replicate: func(string, string, Settings) (supervisor.ChildSpec, Replications, error) {
				<-time.After(100 * time.Millisecond)
				return supervisor.ChildSpec{}, s, nil
			},
		})
		_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{f.Child()}}))
		require.NoError(t, err)
		defer func() { require.NoError(t, system.Close(context.Background())) }()
		go func() { _, _ = f.Demote(t.Context(), "orders", "n1", []uint16{1}, 0) }()
		actortest.Elapse(time.Millisecond)
		done, err := f.Demote(t.Context(), "orders", "n1", []uint16{1}, 0)
		require.NoError(t, err)
		assert.Equal(t, Demotion{Trying: true}, done)
	})
}

// starting is the first process of another bucket's tree, which takes its time.
type starting struct {
	actors.Base
	until chan struct{}
}

func (s *starting) Init(*actors.Context) error {
	<-s.until
	return errAsleep
}

// A manager may be replaced while its request waits for others. Its successor may have added the
// node back when the node wakes up.
func TestADemotionEndsWhenItsManagerIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, busy := &sleeper{states: map[uint16]mcbp.VBucketState{1: mcbp.VBucketActive}}, make(chan struct{})
		system := actors.NewSystem(actors.Options{})
		var f *Pool
		f = New(Options{
			System: system, Log: slog.New(slog.DiscardHandler),
			Dial: func(string, string) (engineconn.KV, error) { return s, nil },
			Replicate: func(bucket, _ string, _ Settings) (supervisor.ChildSpec, Replications, error) {
				if bucket == "orders" {
					go func() { _ = f.Start(context.Background(), "other", "n1") }()
					synctest.Wait()
				}
				return supervisor.Worker("replications", func() actors.Process { return &starting{until: busy} }), s, nil
			},
		})
		_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{f.Child()}}))
		require.NoError(t, err)
		defer func() { require.NoError(t, system.Close(context.Background())) }()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = f.Demote(ctx, "orders", "n1", []uint16{1}, 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		f.Suspend()
		close(busy)
		s.awake.Store(true)
		actortest.Elapse(time.Minute)
		assert.Equal(t, mcbp.VBucketActive, s.states[1])
	})
}
