package vbmap

import "slices"

// These are the costs of placing one replica, in the flow networks for replicas. They are far apart
// so that they act as priorities: no change to a placement can make up for one cost by saving
// several smaller ones.
const (
	// replicaUneven is the cost of a slight imbalance, and applies in two cases. One is building a
	// replica on a node that would then hold more of one active node's replicas than an even spread
	// gives it. The other is giving a node more than its share of the replicas when it also has
	// more than its share of the actives.
	replicaUneven = 1
	// replicaWhole is added to replicaToBuild if the node has no old copy of the vbucket to start
	// from.
	replicaWhole = int64(1) << 12
	// Building a copy.
	replicaToBuild = int64(1) << 24
	// replicaTooMany is the cost of giving a node one replica more than its share, which is the
	// number that it should have, rounded down. The second replica too many costs twice as much,
	// and so on.
	replicaTooMany = int64(1) << 38
	// The cost of sharing a group with another replica of the vbucket. Sharing the active's group
	// costs twice as much.
	replicaSameGroup = int64(1) << 56
)

// mostAtOnce limits the size of the problem for which all replicas are placed with a single flow.
// The size is roughly the number of vbuckets times the number of nodes to which a node may
// replicate. Larger problems are split up by [plan.shareReplicas].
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

// replicaNet is the flow network that places replicas. Each unit of flow is a replica, and goes
// from its vbucket to a node.
//
// If the node already has a copy of the vbucket, an edge leads straight to the node. A replica that
// must be built first passes through an extra vertex, of which there is one for each pair of active
// node and replica node. That vertex charges a little more once the pair has its even part of the
// replicas, so new replicas are spread evenly over the pairs.
type replicaNet struct {
	*plan
	f            *flow
	source, sink int
	// pair[a][i] is the vertex through which the new replicas of node a's actives flow to the node
	// replicaNodes[a][i].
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

// steps returns the capacities of the edges that carry a node's replicas beyond its share. The
// caller makes each of these edges more expensive than the one before, so that excess replicas are
// spread over the nodes.
//
// The first edges carry one replica each. Later ones carry more, to keep the number of edges small.
// That is less precise, but those edges are only used if the server groups are uneven, and
// [plan.level] evens out the result afterwards.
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

// demand adds the edges from a node to the sink. One edge is free, and carries the node's share of
// the replicas. Further replicas go over increasingly expensive edges, whose capacities are in
// steps. Those edges cost slightly more if activeTooMany is true, which means that the node has
// more than its share of the actives.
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

// gateway returns the vertex through which a vbucket's replicas enter a server group, and creates
// it on first use. The argument here is the vbucket's vertex, and home is the group of its active.
//
// The costs of entering keep the copies in different groups. The first replica enters for free, and
// further ones are expensive. In the active's group, every replica is expensive.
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
