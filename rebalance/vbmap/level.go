package vbmap

import "slices"

// The replica nodes are chosen before the replicas are placed. With few replica nodes and few
// vbuckets, the result is sometimes uneven. It is then corrected by moving single replicas, or all
// the replicas that a node holds for one active node.

// level evens out the numbers of replicas on the nodes of each server group, by moving replicas
// from one node to another. It only makes changes after which no node replicates to more nodes than
// Params.MaxSlaves allows, so some imbalance may remain.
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

// gap returns how much fuller the node from is than the node to. A node's fullness is its number of
// replicas minus its share.
func (l *leveller) gap(from, to int) int {
	return l.loads[from] - l.share[from] - (l.loads[to] - l.share[to])
}

// shift tries to move replicas off the node from and onto the node to, and reports whether it has
// moved any.
//
// Each active node may only replicate to a limited set of nodes, its replica nodes. If the
// destination is in that set, or the set has room for it, shift moves a single replica. Otherwise
// the destination has to take the source's place in the set, so shift moves all replicas that the
// source holds for that active node.
//
// Every shift reduces the sum of the squared deviations from the nodes' shares, so [plan.level]
// terminates.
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
