package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestReadmit(t *testing.T) {
	log := func(entries ...kv.FailoverEntry) []kv.FailoverEntry { return entries }
	first, promoted := kv.FailoverEntry{UUID: 1}, kv.FailoverEntry{UUID: 2, Seqno: 100}
	serving := Copy{State: mcbp.VBucketActive, HighSeqno: 150, UUID: 2, FailoverLog: log(promoted, first)}
	behind := Copy{State: mcbp.VBucketDead, HighSeqno: 100, UUID: 1, FailoverLog: log(first)}
	ahead := Copy{State: mcbp.VBucketDead, HighSeqno: 105, UUID: 1, FailoverLog: log(first)}
	unreadLog := Copy{State: mcbp.VBucketDead, HighSeqno: 100, UUID: 1}
	empty := Copy{State: mcbp.VBucketDead, UUID: 1, FailoverLog: log(first)}
	for name, row := range map[string]struct {
		chain  vbmap.Chain
		copies map[string]Copy
		want   vbmap.Chain
	}{
		"its history is the active's":  {vbmap.Chain{"B", ""}, map[string]Copy{"B": serving, "X": behind}, vbmap.Chain{"B", "X"}},
		"it has what the active lacks": {vbmap.Chain{"B", ""}, map[string]Copy{"B": serving, "X": ahead}, vbmap.Chain{"B", ""}},
		"no place is free":             {vbmap.Chain{"B", "C"}, map[string]Copy{"B": serving, "X": behind}, vbmap.Chain{"B", "C"}},
		"one place for two": {
			vbmap.Chain{"B", ""}, map[string]Copy{"B": serving, "X": behind, "Y": behind}, vbmap.Chain{"B", "X"},
		},
		"two places for two": {
			vbmap.Chain{"B", "", ""}, map[string]Copy{"B": serving, "X": behind, "Y": behind}, vbmap.Chain{"B", "X", "Y"},
		},
		"there is nothing in it": {vbmap.Chain{"B", ""}, map[string]Copy{"B": serving, "X": empty}, vbmap.Chain{"B", "X"}},
		"data goes before nothing": {
			vbmap.Chain{"B", ""}, map[string]Copy{"B": serving, "X": empty, "Y": behind}, vbmap.Chain{"B", "Y"},
		},
		"it is in the chain": {
			vbmap.Chain{"B", "X", ""}, map[string]Copy{"B": serving, "X": behind}, vbmap.Chain{"B", "X", ""},
		},
		"the active is not active":          {vbmap.Chain{"B", ""}, map[string]Copy{"B": behind, "X": behind}, vbmap.Chain{"B", ""}},
		"the active does not answer":        {vbmap.Chain{"B", ""}, map[string]Copy{"X": behind}, vbmap.Chain{"B", ""}},
		"the vbucket was lost":              {vbmap.Chain{"", ""}, map[string]Copy{"X": behind}, vbmap.Chain{"X", ""}},
		"it was lost, and two have it":      {vbmap.Chain{"", ""}, map[string]Copy{"X": behind, "Y": ahead}, vbmap.Chain{"Y", "X"}},
		"it was lost, and they contradict":  {vbmap.Chain{"", ""}, map[string]Copy{"X": ahead, "Y": serving}, vbmap.Chain{"", ""}},
		"it was lost, and there is no data": {vbmap.Chain{"", ""}, map[string]Copy{"X": empty}, vbmap.Chain{"", ""}},
		"histories that cannot be compared": {
			vbmap.Chain{"B", ""},
			map[string]Copy{"B": serving, "X": {State: mcbp.VBucketDead, HighSeqno: 100, UUID: 1, FailoverLog: []kv.FailoverEntry{}}},
			vbmap.Chain{"B", ""},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, hold := Readmit(ReadmitCase{Chain: row.chain, Joining: []string{"X", "Y"}, Copies: row.copies})
			require.Nil(t, hold)
			assert.Equal(t, row.want, got)
		})
	}
	_, hold := Readmit(ReadmitCase{
		Chain: vbmap.Chain{"B", ""}, Joining: []string{"X"}, Copies: map[string]Copy{"B": serving, "X": unreadLog},
	})
	assert.Equal(t, &Hold{Why: HistoryNeeded, Nodes: []string{"X"}}, hold)
}

// n1 was restarted, and accepted one durable write that it never committed. On a replica, that
// write would look as if it had been acknowledged.
func TestACopyIsNotReadmittedIntoAConflict(t *testing.T) {
	history := []kv.FailoverEntry{{UUID: 3, Seqno: 20}, {UUID: 2, Seqno: 20}, {UUID: 1}}
	for prepared, want := range map[uint64]vbmap.Chain{20: {"n0", "n1"}, 21: {"n0", ""}} {
		chain, hold := Readmit(ReadmitCase{Chain: vbmap.Chain{"n0", ""}, Joining: []string{"n1"}, Copies: map[string]Copy{
			"n0": {State: mcbp.VBucketActive, HighSeqno: 27, UUID: 3, FailoverLog: history},
			"n1": {State: mcbp.VBucketDead, HighSeqno: 21, HighPrepared: prepared, Visible: 20, UUID: 2, FailoverLog: history[1:]},
		}})
		assert.Nil(t, hold)
		assert.Equal(t, want, chain, "prepared up to %d", prepared)
	}
}

func TestAReservedCopyOnlyStaysIfItCouldBeReadmitted(t *testing.T) {
	history := []kv.FailoverEntry{{UUID: 3, Seqno: 20}, {UUID: 2, Seqno: 20}, {UUID: 1}}
	for prepared, want := range map[uint64][]Action{20: nil, 21: {{Node: "n1", State: mcbp.VBucketMissing}}} {
		decision := Decide(Case{Chain: vbmap.Chain{"n0"}, Reserved: []string{"n1"}, Copies: map[string]Copy{
			"n0": {State: mcbp.VBucketActive, Topology: [][]string{{"n0"}}, HighSeqno: 27, UUID: 3, FailoverLog: history},
			"n1": {State: mcbp.VBucketDead, HighSeqno: 21, HighPrepared: prepared, Visible: 20, UUID: 2, FailoverLog: history[1:]},
		}})
		assert.Equal(t, Decision{Chain: vbmap.Chain{"n0"}, Actions: want}, decision, "prepared up to %d", prepared)
	}
}
