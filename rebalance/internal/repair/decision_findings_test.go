package repair

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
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

func TestTheJanitorShieldsOneRightCopyFromWrongExpiries(t *testing.T) {
	for name, c := range map[string]struct {
		kind          cluster.DifferenceKind
		variants      string // of a, b, and so on; 1 is right
		before, after vbmap.Chain
	}{
		"the new active is wrong": {cluster.DiffersExpiry, "12", vbmap.Chain{"a", "b"}, vbmap.Chain{"b", ""}},
		"the majority stays":      {cluster.DiffersExpiry, "121", vbmap.Chain{"a", "b", "c"}, vbmap.Chain{"b", "c", ""}},
		"one is outside already":  {cluster.DiffersExpiry, "121", vbmap.Chain{"a", "b"}, vbmap.Chain{"b", "a"}},
		"the new active is right": {cluster.DiffersExpiry, "21", vbmap.Chain{"a", "b"}, vbmap.Chain{"b", "a"}},
		"the active is the same":  {cluster.DiffersExpiry, "12", vbmap.Chain{"b", "a"}, vbmap.Chain{"b", "a"}},
		"nothing would spread":    {cluster.DiffersDocuments, "12", vbmap.Chain{"a", "b"}, vbmap.Chain{"b", "a"}},
	} {
		finding, copies := findings.Finding{Kind: c.kind, Right: 1, Copies: map[string]findings.Copy{}}, map[string]Copy{}
		for i, variant := range c.variants {
			node := "abc"[i : i+1]
			finding.Copies[node] = findings.Copy{Variant: int(variant - '0')}
			copies[node] = Copy{State: mcbp.VBucketDead, UUID: 1, HighSeqno: 5}
		}
		copies["b"] = Copy{State: mcbp.VBucketReplica, UUID: 1, HighSeqno: 9}
		d := Decide(Case{Chain: c.before, Finding: finding, Copies: copies})
		require.Nil(t, d.Hold, name)
		assert.Equal(t, c.after, d.Chain, name)
	}
}
