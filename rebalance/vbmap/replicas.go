package vbmap

import "slices"

// Costs of a unit of flow when replicas are placed. Each outweighs all the smaller costs that a
// single change can save.
const (
	// The cost of a slight unevenness: building more copies on a replica node than an even spread
	// would, or giving an extra replica to a node that already has an extra active.
	replicaUneven = 1
	// The cost of building a copy from scratch instead of from an old one.
	replicaWhole = int64(1) << 12
	// Building a copy.
	replicaToBuild = int64(1) << 24
	// The cost of the first replica beyond a node's rounded-down share. The second costs twice as
	// much, and so on.
	replicaTooMany = int64(1) << 38
	// The cost of sharing a group with another replica of the vbucket. Sharing the active's group
	// costs twice as much.
	replicaSameGroup = int64(1) << 56
)

// mostAtOnce is the limit, in vbuckets × replica nodes, for placing all replicas with one flow; see
// shareReplicas.
const mostAtOnce = 1 << 16

// placeReplicas gives every vbucket its replicas on the replica nodes of its active: in separate
// groups, evenly spread, and with as few copies to build as possible.
func (p *plan) placeReplicas() {
	p.replica = make([][]int, p.params.VBuckets)
	if p.replicas == 0 {
		return
	}
	if p.params.VBuckets*(p.params.replicaNodes()+p.replicas) > mostAtOnce {
		p.shareReplicas()
		return
	}
	n := newReplicaNet(p)
	for _, vb := range p.randomOrder() {
		n.offer(vb)
	}
	n.f.run(n.source, n.sink)
	for vb, offers := range n.offers {
		for _, offer := range offers {
			if n.f.flowOn(offer.arc) > 0 {
				p.replica[vb] = append(p.replica[vb], offer.node)
			}
		}
	}
}

// replicaNet is the flow network from vbuckets to nodes. An existing copy has a direct edge to its
// node. Copies that must be built pass through a vertex for their pair of active node and replica
// node, so that they are spread evenly.
type replicaNet struct {
	*plan
	f            *flow
	source, sink int
	// pair holds the vertex for each pair of active node and replica node. It is indexed by active
	// node, and then by position in that node's list of replica nodes.
	pair [][]int
	// offers has the edges that can carry a replica, by vbucket.
	offers [][]offer
	// vertices is the number of vertices in use.
	vertices int
}

func newReplicaNet(p *plan) *replicaNet {
	nodes, vbuckets := len(p.nodes), p.params.VBuckets
	pairs, candidates := 0, 0
	byActive := p.byActive()
	for activeNode, replicaNodes := range p.replicaNodes {
		pairs += len(replicaNodes)
		candidates += len(byActive[activeNode]) * (len(replicaNodes) + p.replicas)
	}
	groupVertices := 0
	if p.groups > 1 {
		groupVertices = min(candidates, vbuckets*p.groups)
	}
	steps := p.steps()
	n := &replicaNet{
		plan: p, source: nodes, sink: nodes + 1, vertices: nodes + 2,
		f:      newFlow(nodes+2+pairs+vbuckets+groupVertices, candidates+2*pairs+vbuckets+2*groupVertices+nodes*(len(steps)+1)),
		offers: make([][]offer, vbuckets), pair: make([][]int, nodes),
	}
	weights, sum := p.weights()
	for node, actives := range byActive {
		n.demand(node, len(actives)*sum > vbuckets*weights[node], steps)
	}
	uses := p.uses(byActive, p.held)
	for activeNode, replicaNodes := range p.replicaNodes {
		for _, replicaNode := range replicaNodes {
			pair := n.vertex()
			even := (p.replicas*len(byActive[activeNode]) + len(replicaNodes) - 1) / len(replicaNodes)
			n.f.connect(pair, replicaNode, max(0, even-uses[activeNode][replicaNode]), 0)
			n.f.connect(pair, replicaNode, vbuckets, replicaUneven)
			n.pair[activeNode] = append(n.pair[activeNode], pair)
		}
	}
	return n
}

// steps divides the replicas beyond a node's share into cost tiers, each more expensive than the
// last, and returns their sizes. The first tiers hold one replica each; later ones grow, to keep
// the number of tiers small. Only uneven groups reach the later tiers, and they are levelled
// afterwards.
func (p *plan) steps() []int {
	const fine = 16
	var steps []int
	for beyond := 0; beyond < p.params.VBuckets; {
		step := max(1, beyond/fine)
		steps = append(steps, step)
		beyond += step
	}
	return steps
}

func (n *replicaNet) vertex() int {
	n.vertices++
	return n.vertices - 1
}

// demand connects a node to the sink. The capacity is the number of replicas that the
// node can take.
func (n *replicaNet) demand(node int, activeTooMany bool, steps []int) {
	n.f.connect(node, n.sink, n.share[node], 0)
	preference := int64(0)
	if activeTooMany {
		preference = replicaUneven
	}
	for i, step := range steps {
		if i > 0 || !n.exact[node] {
			n.f.connect(node, n.sink, step, int64(i+1)*replicaTooMany+preference)
		}
	}
}

// offer connects a vbucket with every node that can have a replica of it.
func (n *replicaNet) offer(vb int) {
	activeNode := n.active[vb]
	here := n.vertex()
	n.f.connect(n.source, here, n.replicas, 0)
	through := func(int) int { return here }
	if n.groups > 1 {
		gateways := make(map[int]int, n.groups)
		through = func(node int) int { return n.gateway(here, gateways, n.group[node], n.group[activeNode]) }
	}
	for i, replicaNode := range n.replicaNodes[activeNode] {
		if !slices.Contains(n.held[vb], replicaNode) {
			cost := replicaToBuild
			if !slices.Contains(n.left[vb], replicaNode) {
				cost += replicaWhole
			}
			n.offers[vb] = append(n.offers[vb], offer{n.f.connect(through(replicaNode), n.pair[activeNode][i], 1, cost), replicaNode})
		}
	}
	for _, node := range n.held[vb] {
		if node != activeNode && (n.params.MaxSlaves == NoLimit || slices.Contains(n.replicaNodes[activeNode], node)) {
			n.offers[vb] = append(n.offers[vb], offer{n.f.connect(through(node), node, 1, 0), node})
		}
	}
}

// gateway is the vertex between a vbucket and the nodes of a group: the first replica there is
// free, unless the active is in the group.
func (n *replicaNet) gateway(here int, gateways map[int]int, group, home int) int {
	gateway, ok := gateways[group]
	if ok {
		return gateway
	}
	gateway = n.vertex()
	gateways[group] = gateway
	if group == home {
		n.f.connect(here, gateway, n.replicas, 2*replicaSameGroup)
		return gateway
	}
	n.f.connect(here, gateway, 1, 0)
	n.f.connect(here, gateway, n.replicas, replicaSameGroup)
	return gateway
}
