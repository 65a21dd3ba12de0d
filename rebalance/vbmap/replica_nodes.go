package vbmap

import (
	"cmp"
	"slices"
)

// The fewer replica nodes an active node has, the fewer connections there are, and the fewer pairs
// of nodes whose failure loses data. So the replicas of a node's actives are placed only on a
// limited set of nodes, its "replica nodes". This file chooses them, taking existing replicas into
// account.

// mostCandidates bounds the work of placing replicas. That work grows with the number of vbuckets
// times the number of nodes to which each node may replicate. If this product would exceed
// mostCandidates, each node replicates to fewer nodes than Params.MaxSlaves allows.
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

// relation holds the working state of [plan.chooseReplicaNodes], which chooses each node's replica
// nodes: the nodes that may hold the replicas of its actives.
type relation struct {
	*plan
	limit int
	// uses is a table in which uses[a][r] is the number of vbuckets that are active on node a and
	// have a copy on node r, a possible replica node.
	uses []map[int]int
	// even[a] is the number of replicas that each of node a's replica nodes would get if the
	// replicas of a's actives were spread evenly over them, rounded up.
	even []int
	// activeNodes[n] is the number of nodes that have been chosen to replicate to node n.
	activeNodes []int
	// surplus[n] estimates how many replicas node n will get with the choices made so far, minus
	// the number that it should have. It is negative if the node will get too few.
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

// supply estimates how many replicas of activeNode's vbuckets replicaNode will hold, if it is
// chosen to hold any. That is the number of such copies that it already has, or the number that an
// even spread would give it, whichever is larger.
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

// keep makes the first choices of replica nodes. For each active node, it picks nodes that already
// have copies of that node's vbuckets, starting with the node that has the most. It stops short of
// the limit if room is still needed for replica nodes in other server groups.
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

// groupsMissing supposes that the node next is added to the nodes to which activeNode replicates.
// It returns how many further nodes would still have to be added, from other server groups, to
// separate the copies of a vbucket as far as the groups allow.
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

// admit finds replicas for the nodes that would get fewer than their share, such as new nodes. It
// lets each such node take the place of fuller nodes in other nodes' lists of replica nodes, until
// the node can expect its share or no more places can be spared.
func (r *relation) admit() {
	for _, node := range r.rng.Perm(len(r.nodes)) {
		for r.surplus[node] < 0 && r.makeRoom(node) {
		}
	}
}

// makeRoom puts node into one more node's list of replica nodes, in place of a node that is on that
// list now. It returns false if [relation.dispensable] finds no entry to replace.
func (r *relation) makeRoom(node int) bool {
	activeNode, place := r.dispensable(node)
	if activeNode >= 0 {
		r.replace(activeNode, place, node)
	}
	return activeNode >= 0
}

// dispensable finds the entry r.replicaNodes[activeNode][place] that is best replaced with node. It
// picks the entry whose node would still have the largest surplus of replicas afterwards. Among
// equals, it picks the one whose node has the fewest existing copies of activeNode's vbuckets. The
// result activeNode is -1 if no entry can be replaced.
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

// onlyOfItsGroup reports whether replicaNode is the only node of its server group to which
// activeNode replicates. It returns false if the two nodes are in the same group, which includes
// the case of a single group.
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

// fill adds nodes to each node's list of replica nodes, until the list is as long as allowed. It
// prefers nodes that are in another server group than the list's owner, and then nodes that are on
// the fewest lists so far.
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
