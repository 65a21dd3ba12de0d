package vbmap

import (
	"cmp"
	"math"
	"slices"
)

// This file chooses each node's "replica nodes": the limited set of nodes that may hold the
// replicas of its actives. A small set needs fewer connections, and leaves fewer pairs of nodes
// whose joint failure loses data. The choice takes existing replicas into account.

// mostCandidates bounds the work of placing replicas. That work grows with the number of vbuckets
// times the number of nodes to which each node may replicate. If this product would exceed
// mostCandidates, each node replicates to fewer nodes than Params.MaxSlaves allows.
const mostCandidates = 1 << 22

// chooseReplicaNodes decides to which other nodes each node may replicate its actives, within the
// limit of Params.MaxSlaves. It stores the result in p.replicaNodes.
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
	// uses[a][r] counts the vbuckets that will be active on node a, and for which node r already
	// has data. The higher it is, the more copying is saved if node a replicates to node r.
	uses []map[int]int
	// even[a] is how many replicas node a would send to each of its replica nodes if it spread them
	// evenly. It is rounded up.
	even []int
	// activeNodes[n] counts the nodes that replicate to node n, according to the choices made so
	// far.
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

// uses counts, for each pair of nodes, the vbuckets that are active on the first node and have a
// copy on the second. Its arguments list the active vbuckets of each node, and the nodes that have
// a copy of each vbucket.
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

// supply estimates how many of activeNode's vbuckets would get a replica on replicaNode. The
// estimate is an even share of those replicas, or the number of copies that replicaNode already
// has, whichever is larger.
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

// keep begins the choice of each node's replication targets. It picks the nodes that already have
// the most copies of that node's active vbuckets, which saves copying. The number of targets is
// limited, so keep leaves enough places free for other server groups.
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
			if len(r.replicaNodes[activeNode])+r.groupsMissing(r.reachOf(activeNode), r.group[replicaNode]) < r.limit {
				r.add(activeNode, replicaNode)
			}
		}
	}
}

// reach describes the server groups of a node and of the replication targets that it has so far.
type reach struct {
	// home is the node's own group, and others are the other groups that have one of its targets.
	home   int
	others []int
	// away is the number of targets in those other groups.
	away int
}

func (r *relation) reachOf(activeNode int) reach {
	of := reach{home: r.group[activeNode]}
	for _, replicaNode := range r.replicaNodes[activeNode] {
		if group := r.group[replicaNode]; group != of.home {
			of.away++
			if !slices.Contains(of.others, group) {
				of.others = append(of.others, group)
			}
		}
	}
	return of
}

// groupsMissing supposes that a node gains a replication target in the given server group. It
// returns how many more targets in other server groups the node would still need to keep each
// vbucket's copies apart.
func (r *relation) groupsMissing(of reach, group int) int {
	if r.groups == 1 {
		return 0
	}
	others, away := len(of.others), of.away
	if group != of.home {
		away++
		if !slices.Contains(of.others, group) {
			others++
		}
	}
	return max(0, min(r.replicas, r.groups-1)-others, min(r.replicas, len(r.nodes)-r.size[of.home])-away)
}

// admit helps nodes that would get too few replicas, such as new ones. It makes more nodes
// replicate to each of them, until the node can expect its fair share, or [relation.makeRoom]
// fails.
func (r *relation) admit() {
	for _, node := range r.rng.Perm(len(r.nodes)) {
		for r.surplus[node] < 0 && r.makeRoom(node) {
		}
	}
}

// makeRoom gets the given node more replicas, by substituting it for one of the replication targets
// already chosen. It returns false if [relation.dispensable] finds no target to replace.
func (r *relation) makeRoom(node int) bool {
	activeNode, place := r.dispensable(node)
	if activeNode >= 0 {
		r.replace(activeNode, place, node)
	}
	return activeNode >= 0
}

// dispensable picks a replication target that can give up its place to the given node. The target
// is r.replicaNodes[activeNode][place], or activeNode is -1 if there is none.
//
// It prefers the target that would still be furthest above its fair share of replicas. Ties go to
// the choice that discards the fewest existing copies.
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
// activeNode replicates. It returns false if the two nodes are in the same group.
func (r *relation) onlyOfItsGroup(activeNode, replicaNode int) bool {
	if r.groups == 1 || r.closer(activeNode, replicaNode) {
		return false
	}
	return !slices.ContainsFunc(r.replicaNodes[activeNode], func(other int) bool {
		return other != replicaNode && r.group[other] == r.group[replicaNode]
	})
}

// closer reports whether the two nodes are in the same server group. It always returns false if the
// cluster has only one group.
func (r *relation) closer(activeNode, node int) bool {
	return r.groups > 1 && r.group[activeNode] == r.group[node]
}

// fill completes the lists in r.replicaNodes, so that each node replicates to as many nodes as
// allowed. When it extends a node's list, it first prefers nodes whose server group helps to keep a
// vbucket's copies apart. Among those, it prefers the nodes that are on the fewest lists so far.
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

// bestReplicaNode returns the next replication target of activeNode, or -1 if there is none. It
// looks at every node, so it does whatever only depends on a node's group beforehand.
func (r *relation) bestReplicaNode(activeNode int, rank []int) int {
	of, nodes := r.reachOf(activeNode), int64(len(r.nodes))
	drawback := make([]int64, r.groups)
	for group := range drawback {
		drawback[group] = int64(r.groupsMissing(of, group))
	}
	if r.groups > 1 {
		drawback[of.home] += int64(r.replicas) + 1 // worse than any number of missing groups
	}
	best, least := -1, int64(math.MaxInt64)
	for node, group := range r.group {
		// The criteria are the digits of one number, in the order of their importance.
		cost := (drawback[group]*nodes+int64(r.activeNodes[node]))*nodes + int64(rank[node])
		if cost < least && node != activeNode && !slices.Contains(r.replicaNodes[activeNode], node) {
			best, least = node, cost
		}
	}
	return best
}
