package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// These are the messages that users read.
func TestEachHoldReasonHasErrorMessage(t *testing.T) {
	log := []kv.FailoverEntry{{UUID: 2, Seqno: 50}, {UUID: 1, Seqno: 0}}
	for want, hold := range map[string]Hold{
		"vb 7 is left alone: no answer from B, C": {Why: NoAnswer, Nodes: []string{"B", "C"}},
		"vb 7 is left alone: an abandoned takeover is not fenced on C": {
			Why: UnfencedTakeover, Nodes: []string{"C"},
		},
		"vb 7 is left alone: failover logs of A, B are needed": {
			Why: HistoryNeeded, Nodes: []string{"A", "B"},
		},
		"vb 7 is left alone: its only data is on C, which is not in its chain":                {Why: OrphanedData, Nodes: []string{"C"}},
		"vb 7 is left alone: only incomplete copies are left, on C":                           {Why: HalfBuilt, Nodes: []string{"C"}},
		"vb 7 is left alone: no active node has a copy; one that was failed over may have it": {Why: NoData},
		"vb 7 is left alone: B still streams from F":                                          {Why: StillFed, Nodes: []string{"B", "F"}},
		"vb 7 is in conflict and left alone: B (replica, seqno 60, history 1) against A (dead, seqno 55, history 2@50 1@0); " +
			"keep one of them, and lose the changes that only other copies have: " +
			"shearpin promote orders 7 B, or shearpin promote orders 7 A": {
			Why: Conflict, Nodes: []string{"B", "A"}, Copies: map[string]Copy{
				"A": {State: mcbp.VBucketDead, HighSeqno: 55, UUID: 2, FailoverLog: log},
				"B": {State: mcbp.VBucketReplica, HighSeqno: 60, UUID: 1},
			},
		},
	} {
		assert.EqualError(t, holdError("orders", 7, &hold), want)
	}
}
