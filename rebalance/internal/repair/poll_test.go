package repair

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// silentOnHistory answers the query, but freezes before the first failover log. The replicas on n2
// seem to be ahead of n1.
func silentOnHistory(silent string, asked *atomic.Int32) askWorkers {
	return func(node string, c workercmd.Command) (any, error) {
		vbCopy := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, UUID: 1}
		if node == "n2" {
			vbCopy = workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 105, Complete: 105, UUID: 1}
		}
		switch _, history := c.(workercmd.ReadHistory); {
		case !history:
			return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: vbCopy, 1: vbCopy, 2: vbCopy}}, nil
		case node == silent:
			asked.Add(1)
			return nil, context.DeadlineExceeded
		}
		return workercmd.History{Entries: []kv.FailoverEntry{{UUID: 1}}, High: 105}, nil
	}
}

func TestNodeThatFreezesBetweenQueriesIsNotRetried(t *testing.T) {
	for _, silent := range []string{"n1", "n2"} {
		var asked atomic.Int32
		chain := vbmap.Chain{"n1", "n2"}
		r := begun(silentOnHistory(silent, &asked), chain, chain, chain)
		p := r.poll(t.Context(), r.ready)
		for _, d := range p.decideAll(t.Context()) {
			assert.Equal(t, &Hold{Why: NoAnswer, Nodes: []string{silent}}, d.Hold)
		}
		assert.EqualValues(t, 1, asked.Load())
	}
}

func TestANodeThatFreezesWhileItJoinsIsNotReadmitted(t *testing.T) {
	var asked atomic.Int32
	chain := vbmap.Chain{"n1", vbmap.Undefined}
	r := begun(silentOnHistory("n2", &asked), chain, chain, chain)
	_, err := r.Readmit(t.Context(), r.doc, []string{"n2"})
	var failed *cluster.NodesError
	require.ErrorAs(t, err, &failed)
	require.Len(t, failed.Failed, 1)
	assert.Equal(t, "n2", failed.Failed[0].Node)
	assert.EqualValues(t, 1, asked.Load())
}

// The active has forgotten seqnos 91 to 100, and has made other changes since. The replica is new,
// and confirms nothing until its backfill is on disk.
func TestDurableWritesThatAReplicaHasNotConfirmedAreNotRolledBack(t *testing.T) {
	decide := func(completed uint64) Decision {
		copies := map[string]workercmd.Copy{
			"n1": {State: mcbp.VBucketActive, HighSeqno: 92, Complete: 92, Persisted: 92, UUID: 2},
			"n2": {State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Completed: completed, UUID: 1},
		}
		logs := map[string][]kv.FailoverEntry{"n1": {{UUID: 2, Seqno: 90}, {UUID: 1}}, "n2": {{UUID: 1}}}
		r := begun(func(node string, c workercmd.Command) (any, error) {
			if _, history := c.(workercmd.ReadHistory); history {
				return workercmd.History{Entries: logs[node], High: copies[node].HighSeqno}, nil
			}
			return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: copies[node]}}, nil
		}, vbmap.Chain{"n1", "n2"})
		return r.poll(t.Context(), r.ready).decideAll(t.Context())[0]
	}
	assert.Nil(t, decide(0).Hold, "plain writes")
	for _, completed := range []uint64{95, 80} { // a later write may have been acknowledged before its commit arrived
		hold := decide(completed).Hold
		require.NotNil(t, hold, completed)
		assert.Equal(t, Conflict, hold.Why)
	}
}

// The tracker keeps the answers, and other goroutines read them there.
func TestReadingHistoryDoesNotModifyPollResults(t *testing.T) {
	r := begun(silentOnHistory("", nil), vbmap.Chain{"n1", "n2"})
	p := r.poll(t.Context(), r.ready)
	shared := p.answers["n1"].Copies
	p.decideAll(t.Context())
	assert.EqualValues(t, 105, p.answers["n1"].Copies[0].HighSeqno)
	assert.EqualValues(t, 100, shared[0].HighSeqno)
}

// The promotion of n1 was not on disk yet. Compared by its old failover log, n1 would seem to have
// all that the diverged copy on n2 has.
func TestPostCrashHistoryIsNotMixedWithPreCrashCopyState(t *testing.T) {
	r := begun(func(node string, c workercmd.Command) (any, error) {
		if _, history := c.(workercmd.ReadHistory); history {
			return workercmd.History{Entries: []kv.FailoverEntry{{UUID: 1}}}, nil
		}
		vbCopy := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 110, Complete: 110, UUID: 2}
		if node == "n2" {
			vbCopy = workercmd.Copy{State: mcbp.VBucketDead, HighSeqno: 105, Complete: 105, UUID: 1}
		}
		return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: vbCopy}}, nil
	}, vbmap.Chain{"n1", vbmap.Undefined})
	r.doc.Servers, r.ready = []string{"n1", "n2"}, []string{"n1", "n2"}
	decision := r.poll(t.Context(), r.ready).decideAll(t.Context())[0]
	assert.Empty(t, decision.Actions)
	assert.Equal(t, &Hold{Why: NoAnswer, Nodes: []string{"n1"}}, decision.Hold)
}
