package repair

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestTheJanitorRebuildsNoCopyAgainstAFinding(t *testing.T) {
	variants := map[string]findings.Copy{"a": {Variant: 1}, "b": {Variant: 2}}
	unreadable := findings.Finding{Copies: map[string]findings.Copy{"a": {Variant: 1, Unreadable: true}}}
	stale := Copy{State: mcbp.VBucketReplica, UUID: 1, HighSeqno: 5, HasLowerTTL: true}
	for name, c := range map[string]struct {
		finding   findings.Finding
		replica   Copy
		isRebuilt bool
	}{
		"a stale replica is wrong":     {findings.Finding{Copies: variants, Right: 1}, stale, true},
		"a stale replica may be right": {findings.Finding{Copies: variants}, stale, false},
		"the active is unreadable":     {unreadable, Copy{}, false},
	} {
		active := Copy{State: mcbp.VBucketActive, UUID: 1, HighSeqno: 9, Serves: true}
		d := Decide(Case{Chain: vbmap.Chain{"a", "b"}, Finding: c.finding, Copies: map[string]Copy{"a": active, "b": c.replica}})
		require.Nil(t, d.Hold, name)
		assert.Equal(t, c.isRebuilt, d.Chain.Contains("b"), name)
		assert.Equal(t, c.isRebuilt, slices.ContainsFunc(d.Actions, func(a Action) bool { return a.Node == "b" }), name)
	}
}
