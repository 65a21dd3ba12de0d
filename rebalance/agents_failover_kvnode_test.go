//go:build long

package rebalance_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// quickly makes silent nodes count as down soon.
func quickly(c *rebalance.Config) { c.Limits.Frozen = 3 * time.Second }

// actives counts the copies that a node believes to be active.
func (w *world) actives(node string) (count int) {
	copies, err := w.client(node).VBucketStates(w.ctx)
	require.NoError(w.t, err)
	for _, is := range copies {
		if is.State == mcbp.VBucketActive {
			count++
		}
	}
	return count
}

// An engine whose agent is away serves its clients, and nobody can tell it to stop.
func TestANodeThatCannotBeToldToStopIsNotGivenUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 3, orders, noFault, a.beside(t), quickly)
		written := w.write(100, "")
		require.NoError(t, a["n1"].Close(w.ctx))
		request := rebalance.FailoverRequest{Nodes: []string{"n1"}}
		_, err := w.cluster.Failover(w.ctx, request)
		var serving *rebalance.StillServing
		require.ErrorAs(t, err, &serving)
		assert.Equal(t, request.Nodes, serving.Nodes)

		request.AllowUnsafe = true
		report, err := w.cluster.Failover(w.ctx, request)
		require.NoError(t, err)
		require.NoError(t, report.Err)
		w.requireAll(written)
		require.Positive(t, w.actives("n1"), "nobody could tell it")

		a.start(t, w.node("n1"))
		require.Eventually(t, func() bool { return w.actives("n1") == 0 }, 20*time.Second, 10*time.Millisecond)
	})
}

// One that is dead along with its agent is given up as ever.
func TestANodeThatIsLostWithItsAgentIsGivenUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 3, orders, noFault, a.beside(t), quickly)
		written, m := w.write(100, ""), w.activeMap()
		require.Eventually(t, func() bool { return len(w.unequalReplicas(m)) == 0 }, 10*time.Second, 10*time.Millisecond)
		w.nodes["n1"].Kill()
		require.NoError(t, a["n1"].Close(w.ctx))
		report, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.NoError(t, err)
		require.NoError(t, report.Err)
		w.requireAll(written)
	})
}

// A replica's engine hangs, but its agent knows what it has confirmed.
func TestAFailoverDoesNotWaitForAReplicaThatHangs(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 4, 4, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 2}, noFault, a.beside(t), quickly)
		written, before := w.write(100, ""), w.activeMap()
		require.Eventually(t, func() bool { return len(w.unequalReplicas(before)) == 0 }, 10*time.Second, 10*time.Millisecond)
		w.nodes["n2"].Pause()
		w.nodes["n1"].Kill()
		report, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		w.nodes["n2"].Resume()
		require.NoError(t, err)
		for vb, chain := range before {
			if chain.Active() == "n1" {
				assert.Contains(t, report.Buckets[0].Promoted, uint16(vb), "%v", report.Err)
			}
		}
		require.Eventually(t, func() bool { // what n2 serves itself had to wait
			report, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
			return err == nil && report.Err == nil
		}, 20*time.Second, 10*time.Millisecond)
		w.requireAll(written)
	})
}

// Some of a node's vbuckets can't be failed over while another node is down. The node goes on serving these, and is replicated into.
func TestANodeThatIsFailedOverInPartIsStillReplicatedInto(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 3, orders, noFault, a.beside(t), quickly)
		written := w.write(100, "")
		w.nodes["n2"].Pause()
		report, err := w.cluster.Failover(w.ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		w.nodes["n2"].Resume()
		require.NoError(t, err)
		require.NotEmpty(t, report.Buckets[0].Refused, "%v", report.Err)
		require.NotEmpty(t, report.Buckets[0].Promoted)
		m := w.activeMap()
		require.True(t, slices.ContainsFunc(m, func(chain vbmap.Chain) bool { return slices.Contains(chain.Replicas(), "n1") }))
		require.Eventually(t, func() bool { return w.janitor().Fixes() == 0 && len(w.unequalReplicas(m)) == 0 }, 20*time.Second, 10*time.Millisecond)
		for range 3 {
			require.Zero(t, w.janitor().Fixes(), "nothing was ended that has to be begun again")
		}
		w.requireAll(written)
	})
}

func TestWhoWatchesIsToldWhichNodesWouldBeFailedOver(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		a := agents{}
		w := newWorld(t, 3, 3, orders, noFault, a.beside(t), quickly)
		events := w.cluster.Events().Subscribe(1000)
		defer events.Close()
		require.NoError(t, w.cluster.SetAutoFailover(w.ctx, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverWatch, After: 5, MaxNodes: 1}))
		before := w.activeMap()
		w.nodes["n1"].Kill()
		for decided := false; !decided; {
			select {
			case event := <-events.C():
				var decision rebalance.AutoFailoverDecision
				if decision, decided = event.(rebalance.AutoFailoverDecision); decided {
					assert.Equal(t, []string{"n1"}, decision.Nodes)
					assert.Empty(t, decision.Refused, decision.Reason)
				}
			case <-w.ctx.Done():
				t.Fatal("nothing was decided")
			}
		}
		status, err := w.cluster.Status(w.ctx)
		require.NoError(t, err)
		require.NotNil(t, status.AutoFailover.Decision)
		assert.Equal(t, before, w.activeMap(), "it only watches")
	})
}
