package vbmap

import "slices"

// For large maps, placing all replicas with one minimum-cost flow would take too long. This file
// splits the problem into two steps.
//
// The first step only decides numbers: how many replicas of node A's actives go to node B, for each
// pair of nodes. Its flow network hardly grows with the number of vbuckets. The second step picks
// the actual vbuckets, for one active node at a time. That gives many small flow problems instead
// of one large one.

// shareReplicas places all replicas of a map that is too large for [plan.placeReplicas] to solve in
// one step. For each pair of nodes, it first decides how many of one node's actives get a replica
// on the other. It then picks the vbuckets.
func (p *plan) shareReplicas() {
	byActive := p.byActive()
	quotas := p.quotas(byActive)
	for activeNode, vbuckets := range byActive {
		p.distribute(activeNode, vbuckets, quotas[activeNode])
	}
}

// quotas decides how many replicas each node sends to each of the nodes to which it may replicate.
// It doesn't choose the vbuckets yet. Element `[a][i]` of the result is the number of node a's
// actives that get a replica on node `p.replicaNodes[a][i]`.
func (p *plan) quotas(byActive [][]int) [][]int {
	nodes, pairs := len(p.nodes), 0
	for _, replicaNodes := range p.replicaNodes {
		pairs += len(replicaNodes)
	}
	steps := p.steps()
	source, sink := 2*nodes, 2*nodes+1
	f := newFlow(2*nodes+2+pairs, nodes*(len(steps)+2)+6*pairs)
	weights, sum := p.weights()
	for node, actives := range byActive {
		preference := int64(0)
		if len(actives)*sum > p.params.VBuckets*weights[node] {
			preference = replicaUneven
		}
		f.connect(node, sink, p.share[node], 0)
		for i, step := range steps {
			if i > 0 || !p.exact[node] {
				f.connect(node, sink, step, int64(i+1)*replicaTooMany+preference)
			}
		}
	}
	held, left := p.uses(byActive, p.held), p.uses(byActive, p.left)
	arcs, vertices := make([][]int, nodes), 2*nodes+2
	for activeNode, replicaNodes := range p.replicaNodes {
		all := len(byActive[activeNode])
		f.connect(source, nodes+activeNode, p.replicas*all, 0)
		gateways := make(map[int]int, p.groups)
		for _, replicaNode := range replicaNodes {
			gateway, ok := gateways[p.group[replicaNode]]
			if !ok {
				gateway = vertices
				vertices++
				gateways[p.group[replicaNode]] = gateway
				p.addGateway(f, nodes+activeNode, gateway, all, p.group[replicaNode] == p.group[activeNode])
			}
			// A replica costs more the less of its data replicaNode already has. So the [flow]
			// network gets four parallel edges to that node, from cheapest to dearest:
			//
			//   - Copies that the node has in the current map. These are free.
			//   - Copies for which the node has outdated data, and only has to catch up.
			//   - Copies built from scratch, up to an even share of the replicas of activeNode's
			//     vbuckets.
			//   - Copies built from scratch beyond that share.
			room, even := all, (p.replicas*all+len(replicaNodes)-1)/len(replicaNodes)
			arcs[activeNode] = append(arcs[activeNode], len(f.edges))
			for _, part := range [4]struct {
				most int
				cost int64
			}{
				{held[activeNode][replicaNode], 0},
				{left[activeNode][replicaNode], replicaToBuild},
				{even - held[activeNode][replicaNode] - left[activeNode][replicaNode], replicaToBuild + replicaWhole},
				{all, replicaToBuild + replicaWhole + replicaUneven},
			} {
				n := max(0, min(room, part.most))
				f.connect(gateway, replicaNode, n, part.cost)
				room -= n
			}
		}
	}
	f.run(source, sink)
	quotas := make([][]int, nodes)
	for activeNode, first := range arcs {
		for _, arc := range first {
			quotas[activeNode] = append(quotas[activeNode], f.flowOn(arc)+f.flowOn(arc+1)+f.flowOn(arc+2)+f.flowOn(arc+3))
		}
	}
	return quotas
}

// addGateway adds the edges that discourage putting several copies of a vbucket in one server
// group. The edges lead to the gateway vertex, through which all replicas for that group must pass.
//
// The first replica of each vbucket passes for free, and further ones are expensive. If the group
// already has the active (home is true), even the first is expensive. If the cluster has only one
// group, all replicas are free.
func (p *plan) addGateway(f *flow, from, gateway, vbuckets int, home bool) {
	switch {
	case p.groups == 1:
		f.connect(from, gateway, p.replicas*vbuckets, 0)
	case home:
		f.connect(from, gateway, p.replicas*vbuckets, 2*replicaSameGroup)
	default:
		f.connect(from, gateway, vbuckets, 0)
		f.connect(from, gateway, p.replicas*vbuckets, replicaSameGroup)
	}
}

// distribute places the replicas of all vbuckets that are active on one node. The node
// p.replicaNodes[activeNode][i] is to get quotas[i] of them. Within those numbers, it prefers nodes
// that already have a vbucket's data.
func (p *plan) distribute(activeNode int, vbuckets, quotas []int) {
	replicaNodes := p.replicaNodes[activeNode]
	source, sink := len(replicaNodes), len(replicaNodes)+1
	f := newFlow(len(replicaNodes)+2+len(vbuckets)*(1+min(p.groups, len(replicaNodes))),
		len(vbuckets)*(1+3*len(replicaNodes))+2*len(replicaNodes))
	for i, quota := range quotas {
		f.connect(i, sink, quota, 0)
		f.connect(i, sink, len(vbuckets), replicaTooMany)
	}
	vertices, first := len(replicaNodes)+2, make([][]int, len(vbuckets))
	for k, vb := range vbuckets {
		here := vertices
		vertices++
		f.connect(source, here, p.replicas, 0)
		gateways := make(map[int]int, p.groups)
		first[k] = make([]int, len(replicaNodes))
		for n := range replicaNodes {
			i := (n + k) % len(replicaNodes) // equally good replica nodes take turns
			replicaNode := replicaNodes[i]
			gateway, ok := here, p.groups == 1
			if !ok {
				gateway, ok = gateways[p.group[replicaNode]]
			}
			if !ok {
				gateway = vertices
				vertices++
				gateways[p.group[replicaNode]] = gateway
				p.addGateway(f, here, gateway, 1, p.group[replicaNode] == p.group[activeNode])
			}
			cost := int64(0)
			switch {
			case slices.Contains(p.held[vb], replicaNode):
			case slices.Contains(p.left[vb], replicaNode):
				cost = replicaToBuild
			default:
				cost = replicaToBuild + replicaWhole
			}
			first[k][i] = f.connect(gateway, i, 1, cost)
		}
	}
	f.run(source, sink)
	for k, vb := range vbuckets {
		for i, arc := range first[k] {
			if f.flowOn(arc) > 0 {
				p.replica[vb] = append(p.replica[vb], replicaNodes[i])
			}
		}
	}
}
