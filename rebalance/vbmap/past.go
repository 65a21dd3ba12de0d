package vbmap

import (
	"maps"
	"slices"
)

// Earlier maps of a bucket are worth trying again: a node that was failed over and comes back finds
// the copies that it left, a replacement node takes over its predecessor's role, and a rebalance
// that was stopped half-way continues to the same target.

// Past is an earlier map of a bucket, which was balanced when it was made. See [Params].Past.
type Past struct {
	Map Map
	// Nodes are the nodes that the map was made for, with their groups at the time. Nil means the
	// members of the map, all in one group.
	Nodes []Node
}

// groups has the former group of each node, by name.
func (p Past) groups() map[string]string {
	groups := make(map[string]string, len(p.Nodes))
	for _, node := range p.Nodes {
		groups[node.Name] = node.Group
	}
	if p.Nodes == nil {
		for _, name := range p.Map.Nodes() {
			groups[name] = ""
		}
	}
	return groups
}

// readPast records in p.left which nodes may still have old copies of which vbuckets. If
// Params.OldCopies has an entry for a node, readPast uses that entry. Otherwise it guesses, but
// only for nodes that have no copy in the current map: it assumes that such a node still has its
// copies from the newest past map that includes it.
func (p *plan) readPast() {
	p.left = make([][]int, p.params.VBuckets)
	present := map[int]bool{}
	for _, held := range p.held {
		for _, node := range held {
			present[node] = true
		}
	}
	for node := range p.nodes {
		vbs, known := p.params.OldCopies[p.nodes[node].Name]
		present[node] = present[node] || known
		for _, vb := range vbs {
			if !slices.Contains(p.held[vb], node) && !slices.Contains(p.left[vb], node) {
				p.left[vb] = append(p.left[vb], node)
			}
		}
	}
	for _, past := range p.params.Past {
		found := map[string]int{}
		for _, name := range past.Map.Nodes() {
			if node, ok := p.numbers[name]; ok && !present[node] {
				found[name], present[node] = node, true
			}
		}
		if len(found) == 0 {
			continue
		}
		for vb := range min(len(past.Map), p.params.VBuckets) {
			for _, name := range past.Map[vb] {
				if node, ok := found[name]; ok {
					p.left[vb] = append(p.left[vb], node)
				}
			}
		}
	}
}

// reuse makes a past map the plan, after substituting current nodes for that map's nodes. It
// returns false if the map was made for a different number of vbuckets or nodes, or if the result
// fails the checks of [plan.keep].
func (p *plan) reuse(past Past) bool {
	if len(past.Map) != p.params.VBuckets {
		return false
	}
	successor, ok := p.successors(past)
	if !ok {
		return false
	}
	renamed := past.Map.Aligned(p.params.Replicas + 1)
	for _, chain := range renamed {
		for position, name := range chain {
			chain[position] = successor[name] // a member that is not among its nodes becomes undefined
		}
	}
	return p.keepOf(renamed)
}

// successors returns, for each node of a past map, the current node that takes its place. A node
// that still exists keeps its own place, unless it is now in a server group that doesn't correspond
// to its former one. The remaining places are assigned so that as few copies as possible have to be
// built. The second result is false if the numbers of nodes don't match.
func (p *plan) successors(past Past) (map[string]string, bool) {
	then := past.groups()
	if len(then) != len(p.nodes) {
		return nil, false
	}
	groups := p.pairGroups(then)
	successor := map[string]string{Undefined: Undefined}
	for group, now := range groups {
		var gone []string
		added := map[int]bool{}
		for node := range p.nodes {
			if now == allGroups || p.group[node] == now {
				added[node] = true
			}
		}
		for _, name := range slices.Sorted(maps.Keys(then)) {
			if now != allGroups && then[name] != group {
				continue
			}
			node, stays := p.numbers[name]
			if stays && added[node] {
				successor[name] = name
				delete(added, node)
			} else {
				gone = append(gone, name)
			}
		}
		if len(gone) != len(added) {
			return nil, false
		}
		for i, node := range p.assign(past.Map, gone, slices.Sorted(maps.Keys(added))) {
			successor[gone[i]] = p.nodes[node].Name
		}
	}
	return successor, true
}

// allGroups stands for every group.
const allGroups = -1

// pairGroups matches the server groups of a past map with the current ones. The argument then has
// each node's former group. The result maps each former group's name to the number of a current
// group of the same size. Groups that have the most nodes in common are matched first.
//
// If the groups can't all be matched, the result has a single entry with the value [allGroups], so
// that the nodes are matched regardless of their groups.
func (p *plan) pairGroups(then map[string]string) map[string]int {
	one := map[string]int{"": allGroups}
	sizes, now := map[string]int{}, make([]int, p.groups)
	common := map[string][]int{}
	for name, group := range then {
		if common[group] == nil {
			common[group] = make([]int, p.groups)
		}
		sizes[group]++
		if node, ok := p.numbers[name]; ok {
			common[group][p.group[node]]++
		}
	}
	for _, group := range p.group {
		now[group]++
	}
	if len(sizes) != p.groups {
		return one
	}
	paired, taken := map[string]int{}, make([]bool, p.groups)
	for range p.groups {
		bestThen := ""
		bestNow := -1
		most := -1
		for _, group := range slices.Sorted(maps.Keys(sizes)) {
			if _, done := paired[group]; done {
				continue
			}
			for other := range p.groups {
				if !taken[other] && now[other] == sizes[group] && common[group][other] > most {
					bestThen = group
					bestNow = other
					most = common[group][other]
				}
			}
		}
		if bestNow < 0 {
			return one
		}
		paired[bestThen], taken[bestNow] = bestNow, true
	}
	return paired
}

// These are the costs of giving a new node the copies that a departed node had in a past map: for
// an active that changes, for a copy that is built from scratch, and for any copy that is built.
// Each cost outweighs the sum of all smaller ones.
const (
	pairActive = 1
	// pairWhole is added to pairToBuild if the node has no old copy of the vbucket to start from.
	pairWhole   = int64(1) << 20
	pairToBuild = int64(1) << 40
)

// mostToAssign bounds the number of nodes that are paired by cost; with more, any pairing will do.
const mostToAssign = 128

// assign pairs each node that is gone with a new node, and returns the new nodes in the
// order of gone.
func (p *plan) assign(past Map, gone []string, added []int) []int {
	if len(gone) < 2 || len(gone) > mostToAssign {
		return added
	}
	cost := p.costOfPairs(past, gone, added)
	n := len(gone)
	f := newFlow(2*n+2, n*n+2*n)
	source, sink := 2*n, 2*n+1
	arcs := make([][]int, n)
	for i := range n {
		f.connect(source, i, 1, 0)
		f.connect(n+i, sink, 1, 0)
		for k := range n {
			arcs[i] = append(arcs[i], f.connect(i, n+k, 1, cost[i][k]))
		}
	}
	f.run(source, sink)
	chosen := make([]int, n)
	for i, row := range arcs {
		for k, arc := range row {
			if f.flowOn(arc) > 0 {
				chosen[i] = added[k]
			}
		}
	}
	return chosen
}

// costOfPairs returns, for each pair of a departed and a new node, the cost of giving the new node
// the departed one's copies.
func (p *plan) costOfPairs(past Map, gone []string, added []int) [][]int64 {
	cost := make([][]int64, len(gone))
	rows, columns := map[string]int{}, map[int]int{}
	for i, name := range gone {
		cost[i] = make([]int64, len(added))
		rows[name] = i
	}
	for k, node := range added {
		columns[node] = k
	}
	for vb, chain := range past {
		for position, name := range chain {
			row, ok := rows[name]
			if !ok {
				continue
			}
			for k := range cost[row] {
				cost[row][k] += pairToBuild + pairWhole
				if position == 0 {
					cost[row][k] += pairActive
				}
			}
			for _, node := range p.held[vb] {
				if k, ok := columns[node]; ok {
					cost[row][k] -= pairToBuild + pairWhole
				}
			}
			for _, node := range p.left[vb] {
				if k, ok := columns[node]; ok {
					cost[row][k] -= pairWhole
				}
			}
			if k, ok := columns[p.was[vb]]; ok && position == 0 {
				cost[row][k] -= pairActive
			}
		}
	}
	return cost
}
