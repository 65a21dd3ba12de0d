package rebalance_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// newDiskWorld is a cluster whose nodes find their data again when they come back.
func newDiskWorld(t *testing.T, nodes int, bucket rebalance.BucketConfig) *world {
	t.Helper()
	return newWorldOf(t, nodes, nodes, bucket, noFault, func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
}

func (w *world) failOver(nodes ...string) *rebalance.FailoverReport {
	w.t.Helper()
	request := rebalance.FailoverRequest{Nodes: nodes}
	state, err := w.cluster.State(w.ctx)
	require.NoError(w.t, err)
	foretold, err := w.cluster.CheckFailover(w.ctx, request)
	require.NoError(w.t, err)
	report, err := w.cluster.Failover(w.ctx, request)
	require.NoError(w.t, err)
	if state != rebalance.Idle { // vbuckets have moved since
		return report
	}
	require.Len(w.t, foretold.Buckets, len(report.Buckets))
	for i, b := range report.Buckets {
		require.Equal(w.t, b.Shortened, foretold.Buckets[i].Shortened, b.Name)
		require.Equal(w.t, b.Reasons, foretold.Buckets[i].Reasons, b.Name)
	}
	return report
}

// killed takes a node down, and forgets the connection to it.
func (w *world) killed(name string) {
	w.nodes[name].Kill()
	w.connecting <- struct{}{}
	defer func() { <-w.connecting }()
	delete(w.clients, name)
}

func (w *world) restarted(name string) {
	w.t.Helper()
	require.NoError(w.t, w.nodes[name].Restart())
	require.NoError(w.t, w.nodes[name].Warm(w.ctx))
}

// activesOn counts the copies that a node takes itself for the active of.
func (w *world) activesOn(name string) int {
	w.t.Helper()
	infos, err := w.client(name).VBuckets(w.ctx)
	require.NoError(w.t, err)
	actives := 0
	for _, info := range infos {
		if info.State == mcbp.VBucketActive {
			actives++
		}
	}
	return actives
}

func (w *world) janitor() rebalance.JanitorReport {
	w.t.Helper()
	report, err := w.cluster.Janitor(w.ctx)
	require.NoError(w.t, err)
	return report
}

// What was replicated when a node was killed is served after its failover; what is written then is not lost when it is added
// back, with the copies that it had.
func TestAKilledNodeIsFailedOverAndAddedBack(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, replicas := range map[string]int{"one replica": 1, "two replicas": 2} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w := newDiskWorld(t, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: replicas})
				written := w.write(200, "first ")
				w.requireAll(written)
				w.killed("n0")
				report := w.failOver("n0")
				require.NoError(t, report.Err)
				assert.NotEmpty(t, report.Buckets[0].Promoted)
				assert.NotContains(t, w.activeMap().Nodes(), "n0")
				w.requireAll(written)
				writers := w.startWriters(2)
				maps.Copy(written, w.write(100, "second "))

				w.restarted("n0")
				require.NoError(t, w.cluster.AwaitNode(w.ctx, "n0"))
				require.NoError(t, w.janitor().Problem())
				assert.Zero(t, w.activesOn("n0"))
				require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
				second := w.rebalance(rebalance.Request{})
				maps.Copy(written, writers.end())
				require.NoError(t, second.Err)
				assert.True(t, w.activeMap().Balanced("n0", "n1", "n2", "n3"))
				w.requireAll(written)
				w.requireClean()
			})
		})
	}
}

// A node that was paused when it was given up comes back and takes itself for the active: no map leads to it, the janitor
// puts it right, and what was written to it meanwhile is kept until somebody says that it may go.
func TestAPausedNodeComesBackAfterItsFailover(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newDiskWorld(t, 4, orders)
		written := w.write(200, "first ")
		w.requireAll(written)
		old := w.activeMap()
		w.nodes["n0"].Pause()
		require.NoError(t, w.failOver("n0").Err)
		assert.NotContains(t, w.activeMap().Nodes(), "n0")
		maps.Copy(written, w.write(100, "second "))

		networkOf(t).Stall("manager", w.nodes["n0"].Addr(), true) // a client reaches it first
		w.nodes["n0"].Resume()
		stale := uint16(0)
		for vb, chain := range old {
			if chain.Active() == "n0" {
				stale = uint16(vb)
			}
		}
		_, err := w.client("n0").Set(w.ctx, stale, "by an old map", []byte("lost"), 0, 0, 0)
		require.NoError(t, err)
		networkOf(t).Stall("manager", w.nodes["n0"].Addr(), false)
		require.NoError(t, w.janitor().Problem())
		assert.Zero(t, w.activesOn("n0"))
		_, err = w.client("n0").Set(w.ctx, stale, "by an old map", []byte("lost"), 0, 0, 0)
		require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
		w.requireAll(written)

		require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
		report := w.rebalance(rebalance.Request{})
		var kept *rebalance.DivergedCopies
		require.ErrorAs(t, report.Err, &kept)
		assert.Equal(t, map[uint16][]string{stale: {"n0"}}, kept.ByVB)
		w.requireAll(written)
		assert.Equal(t, map[uint16][]string{stale: {"n0"}}, w.janitor().Buckets[0].Kept)
		require.NoError(t, w.failOver("n0").Err)
		require.NoError(t, w.cluster.AddBack(w.ctx, "n0", rebalance.DiscardDiverged()))
		require.NoError(t, w.rebalance(rebalance.Request{}).Err)
		w.requireAll(written)
		w.requireClean()
	})
}

// A node that answers stops serving before another is promoted.
func TestALivingNodeIsFailedOver(t *testing.T) {
	long.Only(t)
	w := newWorld(t, 4, 4, orders, noFault)
	written := w.write(200, "first ")
	w.requireAll(written)
	require.NoError(t, w.failOver("n0").Err)
	assert.Zero(t, w.activesOn("n0"))
	w.requireAll(written)
	require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
	require.NoError(t, w.rebalance(rebalance.Request{}).Err)
	w.requireAll(written)
	w.requireClean()
}

// Clients that know only an old map ask for a new one on NOT_MY_VBUCKET. A temporary failure would keep them at the node for ever. The map
// that they get there still has the node: gocbcore hangs otherwise.
func TestALivingNodeSendsItsClientsAwayOnceItIsFailedOver(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 4, 4, orders, noFault)
		w.write(50, "first ")
		old := w.activeMap()
		require.NoError(t, w.failOver("n0").Err)
		text, err := w.client("n0").ClusterConfig(w.ctx)
		require.NoError(t, err)
		var told struct {
			Table struct {
				Servers []string `json:"serverList"`
				Map     [][]int  `json:"vBucketMap"`
			} `json:"vBucketServerMap"`
		}
		require.NoError(t, json.Unmarshal(text, &told))
		assert.Contains(t, told.Table.Servers, w.nodes["n0"].Addr())
		now := w.activeMap()
		sent := func() (away int) {
			for vb, chain := range old {
				if chain.Active() != "n0" {
					continue
				}
				_, err := w.client("n0").Set(w.ctx, uint16(vb), "k", nil, 0, 0, 0)
				require.ErrorIs(t, err, mcbp.StatusNotMyVBucket, "vb %d", vb)
				assert.Equal(t, w.nodes[now[vb].Active()].Addr(), told.Table.Servers[told.Table.Map[vb][0]], "vb %d", vb)
				away++
			}
			return away
		}
		assert.Positive(t, sent())

		require.NoError(t, w.client("n0").DisableTraffic(w.ctx)) // as if the node had hung before it was told to let them in
		require.NoError(t, w.janitor().Problem())
		assert.Positive(t, sent())
	})
}

// What a node that still answers has acknowledged last reaches the others before one of them is promoted: nothing is lost, and the node's
// copies can be used again.
func TestTheLastWritesOfALivingNodeAreWaitedFor(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		script := fault.NewScript(1)
		w := newWorldOf(t, 4, 4, orders, noFault, func(o *kvnode.Options) { o.Faults = script })
		written := w.write(200, "first ")
		w.requireAll(written)
		late, err := script.Add(fault.Rule{
			Match: fault.Match{
				Node: "n0", Role: fault.Producer, Direction: fault.Sent, Frames: fault.Requests, Opcodes: []mcbp.Opcode{mcbp.OpDCPSnapshotMarker},
			},
			Times: 1,
			Do:    fault.Hold{Until: fault.Match{Node: "n0", Opcodes: []mcbp.Opcode{mcbp.OpDisableTraffic}}},
		})
		require.NoError(t, err)
		maps.Copy(written, w.write(200, "last "))
		require.NoError(t, late.Wait(w.ctx, 1))
		require.NoError(t, w.failOver("n0").Err)
		w.requireAll(written)
		maps.Copy(written, w.write(200, "after "))
		require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
		require.NoError(t, w.rebalance(rebalance.Request{}).Err)
		assert.Contains(t, w.activeMap().Nodes(), "n0")
		w.requireAll(written)
		w.requireClean()
	})
}

// A node dies in the middle of a rebalance and is failed over at once.
func TestANodeThatDiesInARebalanceIsFailedOver(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1}, noFault)
		written := w.write(200, "first ")
		w.requireAll(written)
		require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n3")))
		run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
		require.NoError(t, err)
		for p := range run.Progress() {
			if p.MovesDone > 0 {
				break
			}
		}
		w.killed("n1")
		report := w.failOver("n1")
		require.NoError(t, report.Err)
		ended, err := run.Wait(w.ctx)
		require.NoError(t, err)
		require.NotEqual(t, rebalance.Complete, ended.Outcome)
		require.NoError(t, w.janitor().Problem())
		w.requireAll(written)
		require.NoError(t, w.rebalance(rebalance.Request{}).Err)
		assert.True(t, w.activeMap().Balanced("n0", "n2", "n3"))
		w.requireAll(written)
	})
}

// No write at all is lost by a graceful failover.
func TestAGracefulFailoverUnderWrites(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 4, 4, orders, noFault)
		written := w.write(100, "first ")
		writers := w.startWriters(2)
		run, err := w.cluster.GracefulFailover(w.ctx, []string{"n0"})
		require.NoError(t, err)
		report, err := run.Wait(w.ctx)
		require.NoError(t, err)
		maps.Copy(written, writers.end())
		require.NoError(t, report.Err)
		require.NotNil(t, report.Failover)
		assert.NotContains(t, w.activeMap().Nodes(), "n0")
		w.requireAll(written)
		require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
		require.NoError(t, w.rebalance(rebalance.Request{}).Err)
		w.requireAll(written)
		w.requireClean()
	})
}

// A replica hangs, and then the active is lost. The other replica has everything since, so nobody has to wait for the one that hangs.
func TestAFailoverWaitsForNoReplicaThatCanHaveNothingMore(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newDiskWorld(t, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		written := w.write(200, "")
		w.nodes["n2"].Pause()
		w.janitor()
		actortest.Elapse(10 * time.Second)
		w.janitor() // fences it
		w.killed("n0")
		report := w.failOver("n0")
		for vb, chain := range w.activeMap() {
			require.NotEqual(t, "n0", chain.Active(), "vb %d", vb)
			if err := report.Buckets[0].Refused[uint16(vb)]; err != nil {
				require.Equal(t, "n2", chain.Active(), "%v", err)
			}
		}
		w.nodes["n2"].Resume()
		// Otherwise it might return between the check of a failover and the failover, which would then differ.
		require.Eventually(t, func() bool { return w.cluster.NodeStatuses()[2].State == rebalance.NodeUp }, 20*time.Second, 10*time.Millisecond)
		require.Eventually(t, func() bool { return w.janitor().Problem() == nil || w.failOver("n0").Err == nil }, 20*time.Second, 10*time.Millisecond)
		w.requireAll(written)
	})
}

// Two of three copies are lost before anybody has looked at the writes that only these two have.
func TestAYoungBucketIsNotTakenForAnEmptyOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w := newDiskWorld(t, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		w.killed("n0")
		w.killed("n1")
		_, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n0", "n1"}})
		var unsafe *rebalance.UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
	})
}

// A copy that was away while the others took writes is not the best one because it is the last one.
func TestACopyThatMissedWritesIsNotPromoted(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newDiskWorld(t, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2})
		w.requireAll(w.write(100, "first "))
		w.janitor()
		w.killed("n2")
		w.janitor()
		written, m := map[string]string{}, w.activeMap()
		for i := range 100 {
			if key := fmt.Sprint("second ", i); m[w.vb(key)].Active() != "n2" {
				require.NoError(t, w.set(key, "value"))
				written[key] = "value"
			}
		}
		for _, name := range []string{"n0", "n1"} {
			require.NoError(t, w.nodes[name].Stop()) // killed, they would lose plain writes
			w.killed(name)
		}
		w.restarted("n2")
		w.janitor()
		_, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n0", "n1"}})
		var unsafe *rebalance.UnsafeFailover
		require.ErrorAs(t, err, &unsafe)
		require.Empty(t, unsafe.Lost)
		listed := 0
		for _, loss := range unsafe.Incomplete["orders"] {
			listed += len(loss.VBuckets)
		}
		assert.Equal(t, 16, listed)
		require.Eventually(t, func() bool {
			nodes := w.cluster.NodeStatuses()
			return nodes[0].Gone() && nodes[1].Gone() && nodes[2].State == rebalance.NodeUp
		}, time.Minute, 100*time.Millisecond, "the advice depends on the health checks")
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		require.NotEmpty(t, status.Advice)
		for _, way := range status.Advice {
			assert.NotContains(t, way.Command, "failover")
		}

		w.restarted("n0")
		w.restarted("n1")
		require.Eventually(t, func() bool { return w.janitor().Problem() == nil }, 20*time.Second, 10*time.Millisecond)
		w.requireAll(written)
	})
}

// An operator adds a node back as soon as its engine has started, before the health check has noticed that.
func TestAddingBackWaitsForTheWarmUp(t *testing.T) {
	long.Only(t)
	inVirtualTime(t, func(t *testing.T) {
		w := newDiskWorld(t, 3, orders)
		w.requireAll(w.write(200, ""))
		w.killed("n0")
		require.NoError(t, w.failOver("n0").Err)
		require.Eventually(t, func() bool { return w.cluster.NodeStatuses()[0].Gone() }, time.Minute, 100*time.Millisecond)
		w.nodes["n0"].SetDiskRate(kvnode.DiskStalled)
		require.NoError(t, w.nodes["n0"].Restart())
		began := time.Now()
		time.AfterFunc(10*time.Second, func() { w.nodes["n0"].SetDiskRate(0) })
		require.NoError(t, w.cluster.AddBack(w.ctx, "n0"))
		assert.GreaterOrEqual(t, time.Since(began), 10*time.Second, "the node was not loading")
	})
}
