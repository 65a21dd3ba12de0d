package vbmap

import "slices"

// The replica nodes are chosen before the replicas are placed. With few replica nodes and few
// vbuckets, the result is sometimes uneven. It is then corrected by moving single replicas, or all
// the replicas that a node holds for one active node.

// level evens out the replicas within each group, as far as individual changes can without
// exceeding the limit on replica nodes.
func (p *plan) level() {
	if p.replicas == 0 {
		return
	}
	l := leveller{plan: p, loads: p.loads(), uses: make([]map[int]int, len(p.nodes)), on: make([][]int, len(p.nodes))}
	for node := range l.uses {
		l.uses[node] = map[int]int{}
	}
	for vb, replicas := range p.replica {
		for _, node := range replicas {
			l.uses[p.active[vb]][node]++
			l.on[node] = append(l.on[node], vb)
		}
	}
	for better := true; better; {
		better = false
		for from := range p.nodes {
			for to := range p.nodes {
				for l.group[from] == l.group[to] && l.gap(from, to) > 1 && l.shift(from, to) {
					better = true
				}
			}
		}
	}
}

type leveller struct {
	*plan
	loads []int
	// uses counts the replicas, by active node and replica node.
	uses []map[int]int
	// on lists, for each node, the vbuckets of which it has or had a replica.
	on [][]int
}

// gap is how many more replicas one node has than another, relative to their shares.
func (l *leveller) gap(from, to int) int {
	return l.loads[from] - l.share[from] - (l.loads[to] - l.share[to])
}

// shift moves replicas between the nodes from and to. It moves a single replica if the destination
// is already a replica node of that vbucket's active node, or can be added as one. Otherwise it
// moves all replicas that the source holds for that active node. Every shift reduces the sum of
// squared deviations, so levelling terminates.
func (l *leveller) shift(from, to int) bool {
	for _, vb := range l.on[from] {
		activeNode := l.active[vb]
		if activeNode == to || !slices.Contains(l.replica[vb], from) || slices.Contains(l.replica[vb], to) {
			continue
		}
		uses := l.uses[activeNode]
		switch {
		case uses[to] > 0 || len(uses) < l.params.replicaNodes():
			l.give(vb, from, to)
			return true
		case uses[from] < l.gap(from, to): // the target is a new replica node for this active node, so it has none of these vbuckets
			for _, other := range l.on[from] {
				if l.active[other] == activeNode && slices.Contains(l.replica[other], from) {
					l.give(other, from, to)
				}
			}
			return true
		}
	}
	return false
}

func (l *leveller) give(vb, from, to int) {
	uses := l.uses[l.active[vb]]
	l.replica[vb][slices.Index(l.replica[vb], from)] = to
	l.on[to] = append(l.on[to], vb)
	l.loads[from]--
	l.loads[to]++
	uses[to]++
	uses[from]--
	if uses[from] == 0 {
		delete(uses, from)
	}
}
