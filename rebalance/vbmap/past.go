package vbmap

import (
	"maps"
	"slices"
)

// It often pays to go back to an earlier map of a bucket:
//
//   - A node that returns after a failover gets the vbuckets for which it still has data.
//   - A replacement node gets the vbuckets that its predecessor had.
//   - A rebalance that was stopped half-way continues towards the same target.

// Past is an earlier map of a bucket, which was balanced when it was made. See [Params].Past.
type Past struct {
	Map Map
	// Nodes are the nodes that the map was made for, with their groups at the time. Nil means the
	// members of the map, all in one group.
	Nodes []Node
}

// groups maps each node's name to the server group that the node was in when the map was made.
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

// readPast works out which nodes may still have outdated data of each vbucket, and stores the
// result in p.left. It has two sources:
//
//   - If Params.OldCopies has an entry for a node, that entry is used.
//   - If a node has no such entry and isn't in the current map, it is assumed to have kept its
//     copies from the newest past map that includes it.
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

// reuse tries to use a past map as the plan. Nodes that have since left are replaced with current
// nodes. It returns false if the past map has a different number of vbuckets or nodes, or if
// [plan.keep] rejects the result, for example as unbalanced.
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

// successors translates the node names in a past map to those of current nodes, so that the map can
// be reused. It returns false if the numbers of nodes differ.
//
// A node that is still in the cluster keeps its name, unless its server group doesn't correspond to
// its former one: see [plan.pairGroups]. The other nodes are matched so that as few copies as
// possible have to be built.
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

// pairGroups works out which current server group corresponds to each group of a past map, since
// groups may have been renamed. It takes a map from node names to their former groups. It returns a
// map from former group names to current group numbers.
//
// Only groups of the same size are paired, starting with those that have the most nodes in common.
// If some group has no match, the result has a single entry with the value [allGroups], which tells
// the caller to ignore groups.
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

// These are the costs by which [plan.assign] picks a new node to take over the vbuckets of a
// departed one. For each vbucket, pairToBuild is charged if a copy has to be built, and pairActive
// if the active changes. The values are far apart, so that a larger cost always outweighs the
// smaller ones.
const (
	pairActive = 1
	// pairWhole is an extra cost for a copy that must be built from scratch, because the node has
	// no outdated data of the vbucket.
	pairWhole   = int64(1) << 20
	pairToBuild = int64(1) << 40
)

// mostToAssign bounds the number of nodes that are paired by cost; with more, any pairing will do.
const mostToAssign = 128

// assign chooses a replacement for each node of a past map that has left the cluster or its server
// group. It picks from the added nodes, so that as little data as possible has to be copied.
// Element i of the result replaces gone[i].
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

// costOfPairs returns a matrix for choosing replacements for the departed nodes of a past map. It
// has a row for each departed node, and a column for each added node. Each element is the cost of
// giving that added node all the copies that the departed node had in the map.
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
