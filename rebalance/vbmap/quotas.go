package vbmap

import "slices"

// If only a few replica nodes are allowed, or there are many vbuckets, replicas are placed in two
// steps. First, each pair of active node and replica node gets a quota of replicas; the work for
// this step does not depend on the number of vbuckets. Then vbuckets are chosen for one active node
// at a time, which gives many small flow problems instead of one large one.

// shareReplicas gives every vbucket its replicas, in the two steps that are described above.
// [plan.placeReplicas] calls it if the problem is too large for a single flow.
func (p *plan) shareReplicas() {
	byActive := p.byActive()
	quotas := p.quotas(byActive)
	for activeNode, vbuckets := range byActive {
		p.distribute(activeNode, vbuckets, quotas[activeNode])
	}
}

// quotas decides how the replicas of each node's actives are divided among that node's replica
// nodes. In the result, `result[a][i]` is the number of replicas that go to the node
// `p.replicaNodes[a][i]`.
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
			// Four edges lead to the replica node, so that each further replica costs at least as
			// much as the one before. The first edge is free, and has room for the copies that the
			// node holds now. The second is for its old copies, which have to catch up. The third
			// is for copies built from scratch, up to the number that an even spread would give the
			// node. The fourth is for any beyond that.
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

// addGateway adds the edges that lead to gateway, the vertex through which replicas enter one
// server group. The edges' costs keep the copies of a vbucket in different groups. One replica per
// vbucket may enter for free, and further ones are expensive. If home is true, the active is in
// this group, so every replica is expensive. If there is only one group, all replicas are free.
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

// distribute places the replicas of activeNode's vbuckets, giving each replica node the
// number in quotas.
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
