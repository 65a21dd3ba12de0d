package rebalance

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/long"
)

// askWorker sends a command to the bucket worker of n1.
func (fc *fakeCluster) askWorker(r workercmd.Command) (any, error) {
	return fc.cluster.nodes.Workers.Ask(fc.t.Context(), time.Hour, "orders", "n1", r)
}

// prepareEpoch makes the bucket worker of n1 serve a new epoch.
func (fc *fakeCluster) prepareEpoch() workercmd.Token {
	epoch, err := fc.cluster.buckets.NextEpoch(fc.t.Context())
	require.NoError(fc.t, err)
	_, err = fc.askWorker(workercmd.Prepare{Epoch: epoch})
	require.NoError(fc.t, err)
	return workercmd.Token{Epoch: epoch, Owner: "test"}
}

// hang blocks operations of one kind on n1 until they are cancelled. The channel is
// closed when one arrives.
func (fc *fakeCluster) hang(what string) (reached <-chan struct{}) {
	here := make(chan struct{})
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Node != "n1" || op.What != what {
			return nil
		}
		close(here)
		<-ctx.Done()
		return context.Cause(ctx)
	})
	return here
}

func TestARestartedWorkerOnlyServesReadsUntilTheNextEpoch(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		fc.cluster.router.Worker("orders", "n1").Kill()
		synctest.Wait()
		_, err := fc.askWorker(workercmd.DeleteCopy{Token: current, VB: 0})
		var stale *dcp.StaleEpoch
		require.ErrorAs(t, err, &stale)
		assert.Zero(t, stale.Current)
		value, err := fc.askWorker(workercmd.Query{})
		require.NoError(t, err)
		assert.NotEmpty(t, value.(workercmd.Copies).Copies)
		next := fc.prepareEpoch()
		_, err = fc.askWorker(workercmd.Release{Token: next})
		require.NoError(t, err)
	})
}

// Meanwhile the worker answers reads, and commands for other vbuckets.
func TestAHangingCommandOnlyBlocksItsOwnVBucket(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		reached := fc.hang("state dead")
		go func() { _, _ = fc.askWorker(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead}) }()
		<-reached
		began := time.Now()
		_, err := fc.askWorker(workercmd.Query{})
		require.NoError(t, err)
		_, err = fc.askWorker(workercmd.SetState{Token: current, VB: 101, State: mcbp.VBucketReplica})
		require.NoError(t, err)
		assert.Zero(t, time.Since(began))
	})
}

// A new epoch waits for requests that the node already has. After the grace period the connection
// is closed, and their callers get an error.
func TestNewEpochWaitsForRequestsInFlightThenClosesConnection(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		reached := fc.hang("state dead")
		ordered := make(chan error, 1)
		go func() {
			_, err := fc.askWorker(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead})
			ordered <- err
		}()
		<-reached
		began := time.Now()
		fc.prepareEpoch()
		assert.Equal(t, fc.cluster.limits.Grace, time.Since(began))
		require.ErrorIs(t, <-ordered, kv.ErrClosed)
	})
}

// Once a new epoch has begun, the command starts no more vbuckets.
func TestNewEpochStopsBulkCommand(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		reached, release := make(chan struct{}), make(chan struct{})
		begun := 0
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What != "state dead" {
				return nil
			}
			fc.world.mu.Lock()
			begun++
			if begun == enginecmd.ParallelVBuckets {
				close(reached)
			}
			fc.world.mu.Unlock()
			<-release
			return nil
		})
		bulk := workercmd.ApplyStates{Token: current, Retain: fc.world.replications["n1"].streams}
		for vb := range uint16(10 * enginecmd.ParallelVBuckets) {
			bulk.States = append(bulk.States, workercmd.CopyState{VB: 100 + vb, State: mcbp.VBucketDead})
		}
		ordered := make(chan error, 1)
		go func() {
			_, err := fc.askWorker(bulk)
			ordered <- err
		}()
		<-reached
		next := make(chan workercmd.Token, 1)
		go func() { next <- fc.prepareEpoch() }()
		synctest.Wait()
		close(release)
		<-next
		require.ErrorIs(t, <-ordered, dcp.ErrSuperseded)
		assert.Equal(t, enginecmd.ParallelVBuckets, begun)
	})
}

func TestABulkCommandReportsEveryVBucketThatFailed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.VB%2 == 1 {
				return mcbp.StatusBusy
			}
			return nil
		})
		_, err := fc.askWorker(workercmd.ApplyStates{
			Token: current, Retain: fc.world.replications["n1"].streams, States: []workercmd.CopyState{
				{VB: 100, State: mcbp.VBucketDead}, {VB: 101, State: mcbp.VBucketDead}, {VB: 103, State: mcbp.VBucketDead},
			},
		})
		var apply *dcp.ApplyError
		require.ErrorAs(t, err, &apply)
		assert.Equal(t, map[uint16]error{101: mcbp.StatusBusy, 103: mcbp.StatusBusy}, apply.ByVB)
	})
}

func TestAWorkerRefusesUnknownCommands(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		_, err := fc.askWorker(strangeOrder{workercmd.Release{Token: current}})
		require.ErrorContains(t, err, "does not know")
		_, err = fc.askWorker(strangeRead{})
		require.ErrorContains(t, err, "does not know")
		_, err = fc.cluster.router.Worker("orders", "n1").Call(t.Context(), "words")
		require.Error(t, err)
	})
}

type (
	strangeOrder struct{ workercmd.Release }
	strangeRead  struct{ workercmd.Query }
)

// So the caller gets the worker's error about the silent node, however short the
// caller's timeout is.
func TestAWorkerTimesOutBeforeItsCaller(t *testing.T) {
	silent := errors.New("the node is silent")
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		current := fc.prepareEpoch()
		fc.world.setGate(func(ctx context.Context, _ fakeOp) error {
			<-ctx.Done()
			return silent
		})
		env := fc.cluster
		for _, r := range []workercmd.Command{
			workercmd.Query{},
			workercmd.ReadSeqno{VB: 1},
			workercmd.ReadHistory{VB: 1},
			workercmd.ReadBackfill{VB: 1, Consumer: "n2"},
			workercmd.ReadDigest{VB: 1},
			workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead},
			workercmd.DeleteCopy{Token: current, VB: 101},
			workercmd.ApplyStates{
				Token: current, Retain: fc.world.replications["n1"].streams,
				States: []workercmd.CopyState{{VB: 100, State: mcbp.VBucketDead}},
			},
			workercmd.EnableTraffic{Token: current},
		} {
			for _, limit := range []time.Duration{1, env.limits.Query} {
				_, err := env.nodes.Workers.Ask(t.Context(), limit, "orders", "n1", r)
				require.ErrorIs(t, err, silent, "%T", r)
			}
		}
		fc.world.setGate(nil)
	})
}

// For example, a crash keeps its flight recorder.
func TestAWorkerPassesErrorsOnUnchanged(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		crash := &dcp.CrashError{Role: dcp.RoleConsumer, Err: dcp.ErrSocketClosed, Flight: []dcp.FlightEvent{{To: "crashed"}}}
		current := fc.prepareEpoch()
		fc.world.setGate(func(context.Context, fakeOp) error { return crash })
		_, err := fc.askWorker(workercmd.Query{})
		assert.Same(t, crash, err)
		_, err = fc.askWorker(workercmd.SetState{Token: current, VB: 100, State: mcbp.VBucketDead})
		assert.Same(t, crash, err)
		fc.world.setGate(nil)
	})
}

// A command is for one epoch, one node and one copy, and no command deletes an active copy. Nodes
// whose addresses are swapped lose nothing.
func TestHistory_23_StaleOrMisdirectedCommandsDeleteNothing(t *testing.T) {
	t.Run("orders of the epoch before", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			older := fc.prepareEpoch()
			fc.prepareEpoch()
			for _, o := range []workercmd.Change{
				workercmd.DeleteCopy{Token: older, VB: 0},
				workercmd.SetState{Token: older, VB: 0, State: isDead},
				workercmd.SetStream{Token: older, VB: 0},
				workercmd.Takeover{Token: older, VB: 0, Producer: "n0"},
				workercmd.ApplyStates{Token: older, Delete: []uint16{0}},
				workercmd.OpenStreams{Token: older},
			} {
				_, err := fc.askWorker(o)
				var stale *dcp.StaleEpoch
				require.ErrorAs(t, err, &stale, o)
			}
			assert.Equal(t, fc.before, fc.world.data())
		})
	})
	t.Run("the deletion of an active copy", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			current := fc.prepareEpoch()
			for vb, chain := range fc.chains() {
				if chain.Active() != "n1" {
					continue
				}
				for _, o := range []workercmd.Change{
					workercmd.DeleteCopy{Token: current, VB: uint16(vb)},
					workercmd.ApplyStates{Token: current, Retain: fc.world.replications["n1"].streams, Delete: []uint16{uint16(vb)}},
				} {
					_, err := fc.askWorker(o)
					var refused *ActiveCopy
					require.ErrorAs(t, err, &refused)
					assert.Equal(t, uint16(vb), refused.VB)
				}
			}
			assert.Equal(t, fc.before, fc.world.data())
		})
	})
	t.Run("two nodes under each other's address", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			fc.close()
			n0, n1 := fc.world.nodes["n0"], fc.world.nodes["n1"]
			fc.world.mu.Lock()
			fc.world.nodes["n0"], fc.world.nodes["n1"] = n1, n0
			fc.world.mu.Unlock()
			fc.open(4)
			require.ErrorContains(t, fc.janitor().Problem(), "the addresses of n0 and n1 are wrong")
			assert.Equal(t, fc.before, fc.world.data(), "nothing is done before they are right")
		})
	})
}

func TestANewEpochEndsOldWaitsForPersistence(t *testing.T) {
	long.Only(t)
	inFakes(t, 3, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		w, c := fc.world, fc.cluster
		var waiting, begun int
		w.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What != "persistence" {
				return nil
			}
			w.mu.Lock()
			begun++
			waiting++
			w.mu.Unlock()
			<-ctx.Done()
			w.mu.Lock()
			waiting--
			w.mu.Unlock()
			return ctx.Err()
		})
		for range 3 {
			run, err := c.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			t.Log(report.Err)
			_, err = c.Janitor(t.Context())
			require.NoError(t, err)
		}
		actortest.Elapse(long.Choose(time.Hour, 24*time.Hour))
		w.mu.Lock()
		defer w.mu.Unlock()
		t.Log("begun", begun)
		assert.Zero(t, waiting, "waits of dead rebalances, much later")
	})
}

// A missing copy counts as empty. If a node is silent or refuses, its vbuckets are left out instead
// of being judged by the other nodes.
func TestFurthestBehindReturnsTheLowestSeqnosIfAllNodesAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 4)
		defer fc.close()
		m, err := fc.cluster.Map(t.Context(), "orders")
		require.NoError(t, err)
		active, replica := m[1].Active(), m[1].Replicas()[0]
		fc.world.mu.Lock()
		fc.world.nodes[active].copies[1].high = 130
		fc.world.nodes[replica].copies[1].high = 110
		fc.world.mu.Unlock()
		ask := func(nodes ...string) map[uint16]workercmd.Seqnos {
			wanted := map[string][]uint16{}
			for _, node := range nodes {
				wanted[node] = []uint16{1}
			}
			return fc.cluster.nodes.Workers.FurthestBehind(t.Context(), "orders", wanted)
		}
		assert.Equal(t, map[uint16]workercmd.Seqnos{1: {High: 130, Persisted: 130}}, ask(active))
		assert.Equal(t, map[uint16]workercmd.Seqnos{1: {High: 110, Persisted: 110}}, ask(active, replica))
		third := lists.Exclude([]string{"n0", "n1", "n2"}, active, replica)[0]
		assert.Equal(t, map[uint16]workercmd.Seqnos{1: {}}, ask(active, third))
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != replica {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		assert.Empty(t, ask(active, replica), "a silent node")
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node != replica {
				return nil
			}
			return mcbp.StatusTemporaryFailure
		})
		assert.Empty(t, ask(active, replica), "a node that refuses")
	})
}
