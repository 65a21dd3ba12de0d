package vbmap

import "slices"

// These are the costs of placing one replica, in the flow networks for replicas. They are far apart
// so that they act as priorities: no change to a placement can make up for one cost by saving
// several smaller ones.
const (
	// replicaUneven is the smallest cost, and only breaks ties in favour of a more even map. It
	// applies in two cases:
	//
	//   - The replicas of one node's actives are concentrated on another node, instead of being
	//     spread evenly.
	//   - A node exceeds its fair share of both the replicas and the actives.
	replicaUneven = 1
	// replicaWhole is added to replicaToBuild if a replica must be built from scratch. It favours
	// nodes that still have an old copy of the vbucket, which only has to catch up.
	replicaWhole = int64(1) << 12
	// Building a copy.
	replicaToBuild = int64(1) << 24
	// replicaTooMany is the cost of overloading a node. It is charged for each replica beyond the
	// node's fair share, rounded down. It is multiplied as the excess grows: see [plan.steps].
	replicaTooMany = int64(1) << 38
	// The cost of sharing a group with another replica of the vbucket. Sharing the active's group
	// costs twice as much.
	replicaSameGroup = int64(1) << 56
)

// mostAtOnce is the size of the largest map whose replicas are all placed by solving one flow
// problem. For larger maps, [plan.shareReplicas] solves many small problems instead. The size is
// roughly the number of vbuckets times the number of nodes to which each node may replicate.
const mostAtOnce = 1 << 16

// placeReplicas chooses the nodes for every vbucket's replicas, among the nodes to which its active
// may replicate. Its goals are, in order of priority:
//
//   - The copies of a vbucket are in different server groups.
//   - Each node gets its fair share of the replicas.
//   - As few new copies as possible have to be built.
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

// replicaNet is the flow network that places replicas. Each unit of flow is one replica, and
// travels from the vbucket's vertex to the vertex of the node that gets the replica.
//
// A replica that stays on its node goes there directly. A new replica passes through an
// intermediate vertex, which is specific to the pair of its active node and its destination. Once
// that pair has an even share of the active node's replicas, the vertex charges slightly more. So
// each node's new replicas are spread evenly over the nodes to which it replicates.
type replicaNet struct {
	*plan
	f            *flow
	source, sink int
	// pair[a][i] is the intermediate vertex for new replicas whose active is on node a, and whose
	// destination is node replicaNodes[a][i].
	pair [][]int
	// offers[vb] lists the nodes that could get a replica of the vbucket, each with the edge whose
	// flow shows whether it did.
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

// steps divides a node's possible excess of replicas into tiers, and returns their sizes. The
// caller charges more for each tier than for the one before, so that the excess is spread over many
// nodes.
//
// The first tiers hold one replica each. Later ones are larger, because each tier adds an edge to
// the [flow] network. That is less precise, but [plan.level] later tries to even out the result.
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

// demand connects a node to the sink of the [flow] network, with costs that steer the node towards
// its fair share of the replicas. Replicas up to that share are free. Further replicas cost more
// with each tier from [plan.steps], plus a little if the node also has too many actives.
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

// offer adds a vbucket to the network, with an edge for each node that could hold one of its
// replicas.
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

// gateway returns the vertex of the [flow] network through which a vbucket's replicas reach one
// server group. It creates the vertex on first use.
//
// The edges into the vertex add a cost for each replica that shares the group with the active or
// with another replica.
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
