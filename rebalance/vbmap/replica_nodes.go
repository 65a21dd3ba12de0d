package vbmap

import (
	"cmp"
	"slices"
)

// The fewer replica nodes an active node has, the fewer connections there are, and the fewer pairs
// of nodes whose failure loses data. So the replicas of a node's actives are placed only on a
// limited set of nodes, its "replica nodes". This file chooses them, taking existing replicas into
// account.

// mostCandidates caps vbuckets × replica nodes when the number of replica nodes is otherwise
// unlimited. This bounds the work of placing replicas.
const mostCandidates = 1 << 22

// chooseReplicaNodes chooses each node's replica nodes.
func (p *plan) chooseReplicaNodes() {
	nodes := len(p.nodes)
	limit := min(p.params.replicaNodes(), max(p.replicas, mostCandidates/p.params.VBuckets))
	p.replicaNodes = make([][]int, nodes)
	if limit >= nodes-1 {
		for node := range nodes {
			for other := range nodes {
				if other != node {
					p.replicaNodes[node] = append(p.replicaNodes[node], other)
				}
			}
		}
		return
	}
	r := newRelation(p, limit)
	r.keep()
	r.fill()
	r.admit()
}

// relation holds the state while replica nodes are being assigned to active nodes.
type relation struct {
	*plan
	limit int
	// uses is a table in which uses[a][r] is the number of vbuckets that are active on node a and
	// have a copy on node r, a possible replica node.
	uses []map[int]int
	// even is, by active node, the number of replicas that each replica node gets in an
	// even spread.
	even []int
	// activeNodes counts, for each node, the active nodes that use it as a replica node.
	activeNodes []int
	// surplus is, by node, the number of replicas that it can expect beyond its share.
	surplus []int
	// size is the number of nodes in each group.
	size []int
}

func newRelation(p *plan, limit int) *relation {
	nodes := len(p.nodes)
	r := &relation{
		plan: p, limit: limit,
		even: make([]int, nodes), activeNodes: make([]int, nodes), surplus: make([]int, nodes), size: p.groupSums().size,
	}
	byActive := p.byActive()
	r.uses = p.uses(byActive, p.held)
	for node, left := range p.uses(byActive, p.left) {
		for other, n := range left {
			r.uses[node][other] += n
		}
	}
	for node, vbuckets := range byActive {
		r.even[node] = (p.replicas*len(vbuckets) + limit - 1) / limit
		r.surplus[node] = -p.share[node]
	}
	return r
}

// uses counts, for each active node and each other node, how many of the active node's vbuckets
// have a copy on the other node.
func (p *plan) uses(byActive, copies [][]int) []map[int]int {
	uses := make([]map[int]int, len(p.nodes))
	for node, vbuckets := range byActive {
		uses[node] = map[int]int{}
		for _, vb := range vbuckets {
			for _, held := range copies[vb] {
				if held != node {
					uses[node][held]++
				}
			}
		}
	}
	return uses
}

// supply is the number of replicas that a replica node can expect from an active node.
func (r *relation) supply(activeNode, replicaNode int) int {
	return max(r.uses[activeNode][replicaNode], r.even[activeNode])
}

func (r *relation) add(activeNode, replicaNode int) {
	r.replicaNodes[activeNode] = append(r.replicaNodes[activeNode], replicaNode)
	r.activeNodes[replicaNode]++
	r.surplus[replicaNode] += r.supply(activeNode, replicaNode)
}

func (r *relation) replace(activeNode, place, replicaNode int) {
	old := r.replicaNodes[activeNode][place]
	r.replicaNodes[activeNode] = slices.Delete(r.replicaNodes[activeNode], place, place+1)
	r.activeNodes[old]--
	r.surplus[old] -= r.supply(activeNode, old)
	r.add(activeNode, replicaNode)
}

// keep chooses replica nodes among the nodes whose existing copies can stay, the most useful first.
// It leaves slots free for nodes in other groups.
func (r *relation) keep() {
	for activeNode, uses := range r.uses {
		useful := make([]int, 0, len(uses))
		for replicaNode := range uses {
			useful = append(useful, replicaNode)
		}
		slices.SortFunc(useful, func(a, b int) int {
			return cmp.Or(cmp.Compare(uses[b], uses[a]), cmp.Compare(a, b))
		})
		for _, replicaNode := range useful {
			if len(r.replicaNodes[activeNode])+r.groupsMissing(activeNode, replicaNode) < r.limit {
				r.add(activeNode, replicaNode)
			}
		}
	}
}

// groupsMissing returns how many more replica nodes in other groups activeNode would still need
// after adding the node next.
func (r *relation) groupsMissing(activeNode, next int) int {
	if r.groups == 1 {
		return 0
	}
	home, away := r.group[activeNode], 0
	seen := map[int]bool{home: true}
	for _, replicaNode := range append(r.replicaNodes[activeNode][:len(r.replicaNodes[activeNode]):len(r.replicaNodes[activeNode])], next) {
		if r.group[replicaNode] != home {
			away++
		}
		seen[r.group[replicaNode]] = true
	}
	return max(0, min(r.replicas, r.groups-1)-(len(seen)-1), min(r.replicas, len(r.nodes)-r.size[home])-away)
}

// admit lets nodes below their share, such as new ones, replace replica nodes that are
// above theirs.
func (r *relation) admit() {
	for _, node := range r.rng.Perm(len(r.nodes)) {
		for r.surplus[node] < 0 && r.makeRoom(node) {
		}
	}
}

// makeRoom makes node a replica node of one more active node, in place of an existing replica node.
// It returns false if none can be spared.
func (r *relation) makeRoom(node int) bool {
	activeNode, place := r.dispensable(node)
	if activeNode >= 0 {
		r.replace(activeNode, place, node)
	}
	return activeNode >= 0
}

// dispensable finds a replica node that node can replace: the one with the largest surplus, and
// among these the one that is least useful to its active node. activeNode is -1 if there is none.
func (r *relation) dispensable(node int) (activeNode, place int) {
	activeNode = -1
	most, least := r.surplus[node], 0
	for candidate, replicaNodes := range r.replicaNodes {
		if candidate == node || slices.Contains(replicaNodes, node) || r.closer(candidate, node) {
			continue
		}
		for i, replicaNode := range replicaNodes {
			if r.group[replicaNode] != r.group[node] && r.onlyOfItsGroup(candidate, replicaNode) {
				continue
			}
			use := r.uses[candidate][replicaNode]
			left := r.surplus[replicaNode] - r.supply(candidate, replicaNode)
			if left > most || (left == most && use < least) {
				activeNode = candidate
				place = i
				most = left
				least = use
			}
		}
	}
	return activeNode, place
}

// onlyOfItsGroup reports whether groups are in use and replicaNode is activeNode's only replica
// node in its group.
func (r *relation) onlyOfItsGroup(activeNode, replicaNode int) bool {
	if r.groups == 1 || r.closer(activeNode, replicaNode) {
		return false
	}
	return !slices.ContainsFunc(r.replicaNodes[activeNode], func(other int) bool {
		return other != replicaNode && r.group[other] == r.group[replicaNode]
	})
}

// closer reports whether groups are in use and node is in the group of activeNode.
func (r *relation) closer(activeNode, node int) bool {
	return r.groups > 1 && r.group[activeNode] == r.group[node]
}

// fill gives every node as many replica nodes as allowed. It prefers nodes in other groups, and
// then nodes that serve the fewest active nodes.
func (r *relation) fill() {
	rank := r.rng.Perm(len(r.nodes))
	for range r.limit {
		for _, activeNode := range r.rng.Perm(len(r.nodes)) {
			if len(r.replicaNodes[activeNode]) >= r.limit {
				continue
			}
			if replicaNode := r.bestReplicaNode(activeNode, rank); replicaNode >= 0 {
				r.add(activeNode, replicaNode)
			}
		}
	}
}

func (r *relation) bestReplicaNode(activeNode int, rank []int) int {
	best := -1
	worth := func(node int) [4]int {
		same := 0
		if r.closer(activeNode, node) {
			same = 1
		}
		return [4]int{same, r.groupsMissing(activeNode, node), r.activeNodes[node], rank[node]}
	}
	var bestWorth [4]int
	for node := range r.nodes {
		if node == activeNode || slices.Contains(r.replicaNodes[activeNode], node) {
			continue
		}
		if w := worth(node); best < 0 || slices.Compare(w[:], bestWorth[:]) < 0 {
			best, bestWorth = node, w
		}
	}
	return best
}
