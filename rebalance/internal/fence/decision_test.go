package fence

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestTheFenceIsOnlyArmedIfAFailoverIsPossible(t *testing.T) {
	all := []wire.DirectoryNode{{Name: "n0"}, {Name: "n1"}, {Name: "n2"}}
	armed := func(nodes []wire.DirectoryNode, pause time.Duration) wire.Arm {
		return wire.Arm{Buckets: []string{"orders"}, Nodes: nodes, After: 15 * time.Second, Pause: pause}
	}
	for name, c := range map[string]struct {
		change func(*policy)
		want   wire.Arm
	}{
		"three nodes":                {func(*policy) {}, armed(all, 0)},
		"failovers are only watched": {func(p *policy) { p.settings.Mode = cluster.AutoFailoverWatch }, wire.Arm{}},
		"two nodes and one manager":  {func(p *policy) { p.active = all[:2] }, wire.Arm{}},
		"two nodes and etcd":         {func(p *policy) { p.active, p.halfIsEnough = all[:2], true }, armed(all[:2], 0)},
		"the third node may return":  {func(p *policy) { p.active, p.expected = all[:2], all[2:] }, armed(all, 0)},
		"with etcd, it needn't": {
			func(p *policy) { p.active, p.expected, p.halfIsEnough = all[:2], all[2:], true }, armed(all[:2], 0),
		},
		"a sole node has no replicas": {func(p *policy) { p.active, p.expected, p.halfIsEnough = all[:1], all[1:], true }, wire.Arm{}},
		"absent nodes don't outvote the active ones": {
			func(p *policy) { p.active, p.expected = all[:2], []wire.DirectoryNode{all[2], {Name: "n3"}} }, armed(all, 0),
		},
		"no bucket has replicas": {func(p *policy) { p.buckets = p.buckets[:1] }, wire.Arm{}},
		"a maintenance window":   {func(p *policy) { p.windowEnd = p.now.Add(65 * time.Second) }, armed(all, time.Minute)},
	} {
		p := policy{
			settings: cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOn, After: 15}, active: all,
			buckets: []store.BucketDoc{{Name: "logs", Map: vbmap.Map{{"n0"}}}, {Name: "orders", Map: vbmap.Map{{"n0", ""}}}},
		}
		c.change(&p)
		assert.Equal(t, c.want, p.arm(), name)
	}
}

func TestAFenceIsOnlyLiftedIfNoOtherCopyCanBeActive(t *testing.T) {
	const stays, lifted, replaced = "stays", "lifted", "replaced"
	own, other := vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n0"}
	replica, active, pending := new(mcbp.VBucketReplica), new(mcbp.VBucketActive), new(mcbp.VBucketPending)
	for name, c := range map[string]struct {
		chain, target vbmap.Chain
		isHeld        bool
		// onN1 is nil if n1 hasn't answered.
		onN1 *mcbp.VBucketState
		want string
	}{
		"the map still names the node":        {own, nil, false, nil, lifted},
		"the node was failed over":            {other, nil, false, nil, replaced},
		"a rebalance leaves the active there": {own, own, false, nil, lifted},
		"a move hasn't begun":                 {own, other, false, replica, lifted},
		"a takeover has begun":                {own, other, false, pending, stays},
		"a takeover has ended":                {own, other, false, active, stays},
		"the new active has been stopped":     {own, other, false, new(mcbp.VBucketDead), stays},
		"the new active doesn't answer":       {own, other, false, nil, stays},
		"the node may have taken over":        {other, own, false, replica, stays},
		"held, and nobody else is active":     {other, nil, true, replica, lifted},
		"held, and another node is active":    {own, nil, true, active, stays},
		"held, and another node is silent":    {own, nil, true, nil, stays},
	} {
		f := fenced{node: "n0", doc: store.BucketDoc{Servers: own, Map: vbmap.Map{c.chain}}, isHeld: c.isHeld}
		if c.target != nil {
			f.doc.Target = vbmap.Map{c.target}
		}
		if c.onN1 != nil {
			assert.Equal(t, []string{"n0", "n1"}, f.witnesses(), name)
			f.copies = map[string]map[uint16]kv.VBucketInfo{"n0": {0: {HighSeqno: 5}}, "n1": {0: {State: *c.onN1, HighSeqno: 5}}}
			if *c.onN1 == mcbp.VBucketDead {
				f.copies["n1"][0] = kv.VBucketInfo{State: mcbp.VBucketDead, HighSeqno: 6}
			}
		}
		assert.Equal(t, map[string]wire.Lift{lifted: {Active: []uint16{0}}, replaced: {Replaced: []uint16{0}}}[c.want], f.lift(), name)
	}
}
