package rebalance

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// ask asks the agent of n1.
func (i *interrupted) ask(r workercmd.Command) (any, error) {
	return i.cluster.nodes.Workers.Ask(i.t.Context(), time.Hour, "orders", "n1", r)
}

// prepared makes the agent of n1 serve a new epoch.
func (i *interrupted) prepared() workercmd.Token {
	epoch, err := i.cluster.buckets.NextEpoch(i.t.Context())
	require.NoError(i.t, err)
	_, err = i.ask(workercmd.Prepare{Epoch: epoch})
	require.NoError(i.t, err)
	return workercmd.Token{Epoch: epoch, Owner: "test"}
}

// hang holds up operations of a kind on n1 until they are broken off, and says when one has come.
func (i *interrupted) hang(what string) (reached <-chan struct{}) {
	here := make(chan struct{})
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Node != "n1" || op.What != what {
			return nil
		}
		close(here)
		<-ctx.Done()
		return context.Cause(ctx)
	})
	return here
}

func TestAnAgentThatWasStartedAgainServesOnlyReads(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		i.cluster.router.Worker("orders", "n1").Kill()
		synctest.Wait()
		_, err := i.ask(workercmd.DeleteCopy{Token: current, VB: 0})
		var stale *dcp.StaleEpoch
		require.ErrorAs(t, err, &stale)
		assert.Zero(t, stale.Current)
		value, err := i.ask(workercmd.Query{})
		require.NoError(t, err)
		assert.NotEmpty(t, value.(workercmd.Copies).Copies)
		next := i.prepared()
		_, err = i.ask(workercmd.Release{Token: next})
		require.NoError(t, err)
	})
}

// While an order hangs the agent answers reads, and orders on other vbuckets.
func TestAnOrderThatHangsHoldsUpItsOwnVBucketOnly(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		reached := i.hang("state dead")
		go func() { _, _ = i.ask(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead}) }()
		<-reached
		began := time.Now()
		_, err := i.ask(workercmd.Query{})
		require.NoError(t, err)
		_, err = i.ask(workercmd.SetState{Token: current, VB: 101, State: mcbp.VBucketReplica})
		require.NoError(t, err)
		assert.Zero(t, time.Since(began))
	})
}

// A new epoch waits for what the node has been told, but not for ever: after the grace the connection is closed, and
// whoever gave the order hears of it.
func TestANewEpochWaitsForTheNodeAndThenClosesItsConnection(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		reached := i.hang("state dead")
		ordered := make(chan error, 1)
		go func() {
			_, err := i.ask(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead})
			ordered <- err
		}()
		<-reached
		began := time.Now()
		i.prepared()
		assert.Equal(t, i.cluster.limits.Grace, time.Since(began))
		require.ErrorIs(t, <-ordered, kv.ErrClosed)
	})
}

// A bulk order that a new epoch overtakes does not go on with what it has not begun.
func TestABulkOrderEndsWithItsEpoch(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		reached, release := make(chan struct{}), make(chan struct{})
		begun := 0
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What != "state dead" {
				return nil
			}
			i.world.mu.Lock()
			begun++
			if begun == enginecmd.ParallelVBuckets {
				close(reached)
			}
			i.world.mu.Unlock()
			<-release
			return nil
		})
		bulk := workercmd.ApplyStates{Token: current, Retain: i.world.replications["n1"].streams}
		for vb := range uint16(10 * enginecmd.ParallelVBuckets) {
			bulk.States = append(bulk.States, workercmd.CopyState{VB: 100 + vb, State: mcbp.VBucketDead})
		}
		ordered := make(chan error, 1)
		go func() {
			_, err := i.ask(bulk)
			ordered <- err
		}()
		<-reached
		next := make(chan workercmd.Token, 1)
		go func() { next <- i.prepared() }()
		synctest.Wait()
		close(release)
		<-next
		require.ErrorIs(t, <-ordered, dcp.ErrSuperseded)
		assert.Equal(t, enginecmd.ParallelVBuckets, begun)
	})
}

func TestABulkOrderTellsEveryVBucketThatFailed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.VB%2 == 1 {
				return mcbp.StatusBusy
			}
			return nil
		})
		_, err := i.ask(workercmd.ApplyStates{Token: current, Retain: i.world.replications["n1"].streams, States: []workercmd.CopyState{
			{VB: 100, State: mcbp.VBucketDead}, {VB: 101, State: mcbp.VBucketDead}, {VB: 103, State: mcbp.VBucketDead},
		}})
		var apply *dcp.ApplyError
		require.ErrorAs(t, err, &apply)
		assert.Equal(t, map[uint16]error{101: mcbp.StatusBusy, 103: mcbp.StatusBusy}, apply.ByVB)
	})
}

func TestAnAgentRefusesWhatItDoesNotKnow(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		_, err := i.ask(strangeOrder{workercmd.Release{Token: current}})
		require.ErrorContains(t, err, "does not know")
		_, err = i.ask(strangeRead{})
		require.ErrorContains(t, err, "does not know")
		_, err = i.cluster.router.Worker("orders", "n1").Call(t.Context(), "words")
		require.Error(t, err)
	})
}

type (
	strangeOrder struct{ workercmd.Release }
	strangeRead  struct{ workercmd.Query }
)

// Whoever asks an agent of a silent node hears what the agent has to say of it: its limit ends before his, whatever that is.
func TestTheInnerErrorComesFirst(t *testing.T) {
	silent := errors.New("the node is silent")
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		current := i.prepared()
		i.world.setGate(func(ctx context.Context, _ fakeOp) error {
			<-ctx.Done()
			return silent
		})
		env := i.cluster
		for _, r := range []workercmd.Command{
			workercmd.Query{},
			workercmd.ReadSeqno{VB: 1},
			workercmd.ReadHistory{VB: 1},
			workercmd.ReadBackfill{VB: 1, Consumer: "n2"},
			workercmd.ReadDigest{VB: 1},
			workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead},
			workercmd.DeleteCopy{Token: current, VB: 101},
			workercmd.ApplyStates{Token: current, Retain: i.world.replications["n1"].streams, States: []workercmd.CopyState{{VB: 100, State: mcbp.VBucketDead}}},
			workercmd.EnableTraffic{Token: current},
		} {
			for _, limit := range []time.Duration{1, env.limits.Query} {
				_, err := env.nodes.Workers.Ask(t.Context(), limit, "orders", "n1", r)
				require.ErrorIs(t, err, silent, "%T", r)
			}
		}
		i.world.setGate(nil)
	})
}

// An error keeps all that it knows on its way from an agent: a crash its flight recorder.
func TestAnAgentTellsTheErrorThatHappened(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		crash := &dcp.CrashError{Role: dcp.RoleConsumer, Err: dcp.ErrSocketClosed, Flight: []dcp.FlightEvent{{To: "crashed"}}}
		current := i.prepared()
		i.world.setGate(func(context.Context, fakeOp) error { return crash })
		_, err := i.ask(workercmd.Query{})
		assert.Same(t, crash, err)
		_, err = i.ask(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead})
		assert.Same(t, crash, err)
		i.world.setGate(nil)
	})
}
