package fence

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// policy has the facts that say whether a node that is cut off could be failed over automatically.
//
// It leaves out what may change while the node is cut off, such as the other nodes' health and the
// count of failovers. The node's agent would not hear of such a change.
type policy struct {
	settings cluster.AutoFailoverSettings
	// active lists the active members, and expected the failed-over ones that may be added back
	// automatically.
	active, expected []wire.DirectoryNode
	// halfIsEnough means that etcd elects the leader, so that half of the nodes are a majority.
	halfIsEnough bool
	// windowEnd is the planned end of the maintenance window, or zero if none is open.
	windowEnd, now time.Time
	buckets        []store.BucketDoc
}

// pauseStep is the precision with which agents learn when a maintenance window ends. Each step
// costs a request to every agent.
const pauseStep = 10 * time.Second

// arm returns the order for all agents.
func (p policy) arm() wire.Arm {
	fewestNodes := 3
	if p.halfIsEnough {
		fewestNodes = 2
	}
	order := wire.Arm{Nodes: p.active, After: p.settings.After.Duration(), Pause: max(p.windowEnd.Sub(p.now), 0).Truncate(pauseStep)}
	// A node that returns can make a failover possible. But absent nodes are silent, so they must
	// not outvote the active ones. A sole active node has no replica that could take over.
	if missing := fewestNodes - len(p.active); missing > 0 && len(p.active) > 1 {
		order.Nodes = slices.Concat(p.active, p.expected[:min(missing, len(p.expected))])
	}
	for _, doc := range p.buckets {
		if hasReplicas(doc.Map) || hasReplicas(doc.Target) {
			order.Buckets = append(order.Buckets, doc.Name)
		}
	}
	if p.settings.Mode != cluster.AutoFailoverOn || len(order.Nodes) < fewestNodes || len(order.Buckets) == 0 {
		return wire.Arm{}
	}
	return order
}

// fence returns the fence of an agent that has the order from [policy.arm].
func (p policy) fence() catalog.Fence {
	if buckets := p.arm().Buckets; len(buckets) > 0 {
		return catalog.Fence{Buckets: buckets, From: p.windowEnd}
	}
	return catalog.Fence{}
}

func hasReplicas(chains vbmap.Map) bool {
	return slices.ContainsFunc(chains, func(c vbmap.Chain) bool { return len(c) > 1 })
}

// fenced describes a bucket in which a node has been fenced.
type fenced struct {
	node string
	doc  store.BucketDoc
	// isHeld means that the store may be outdated, so that its map proves nothing.
	isHeld bool
	// copies has the answers of the nodes from [fenced.witnesses].
	copies map[string]map[uint16]kv.VBucketInfo
}

// witnesses returns the nodes whose copies must be compared, because one of them could have an
// active of which the map doesn't know. A failover stores the map before it promotes a copy, so
// normally there are none.
func (f fenced) witnesses() []string {
	if f.isHeld || f.doc.Target != nil {
		return lists.Union(f.doc.Servers, []string{f.node})
	}
	return nil
}

// lift decides which of the node's fenced copies may be active again, and which never will.
func (f fenced) lift() (order wire.Lift) {
	for i, chain := range f.doc.Map {
		vb, target := uint16(i), chain.Active()
		if f.doc.Target != nil {
			target = f.doc.Target[vb].Active()
		}
		switch {
		case f.isHeld:
			if f.haveNoActive(vb, lists.Exclude(f.doc.Servers, f.node)...) {
				order.Active = append(order.Active, vb)
			}
		case chain.Active() == f.node:
			if target == f.node || f.haveNoActive(vb, target) { // a takeover may have run at the moment of the fence
				order.Active = append(order.Active, vb)
			}
		case target != f.node:
			order.Replaced = append(order.Replaced, vb)
		}
	}
	return order
}

// haveNoActive reports whether all the given nodes have shown that their copies of a vbucket
// haven't replaced the fenced one, and aren't about to.
func (f fenced) haveNoActive(vb uint16, nodes ...string) bool {
	own, hasOwn := f.copies[f.node]
	return !slices.ContainsFunc(nodes, func(node string) bool {
		copies, answered := f.copies[node]
		return node != vbmap.Undefined && (!answered || !hasOwn || workercmd.MayHaveReplaced(copies[vb], own[vb]))
	})
}
