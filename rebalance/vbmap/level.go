package vbmap

import "slices"

// Each node may only replicate to a limited set of other nodes, and those sets are chosen before
// the replicas are placed. If the sets are small and there are few vbuckets, some nodes can end up
// with too many replicas. The code in this file corrects that afterwards.

// level moves replicas from fuller to emptier nodes within each server group, to even out their
// numbers. Some imbalance may remain, because it never makes a node replicate to more nodes than
// Params.MaxSlaves allows.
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
	// uses[a][r] is the number of vbuckets that have their active on node a and a replica on node
	// r.
	uses []map[int]int
	// on[n] lists the vbuckets that have a replica on node n. Entries aren't removed when a replica
	// is moved away, so some may be stale.
	on [][]int
}

// gap returns how much fuller the node from is than the node to. A node's fullness is its number of
// replicas minus its share.
func (l *leveller) gap(from, to int) int {
	return l.loads[from] - l.share[from] - (l.loads[to] - l.share[to])
}

// shift tries to move replicas from the first node to the second, and reports whether it has moved
// any.
//
// It normally moves a single replica. But that replica's active node may already replicate to as
// many nodes as Params.MaxSlaves allows, and the destination may not be one of them. The
// destination must then replace the source entirely. So shift moves all replicas that the source
// holds for that active node.
//
// Every shift makes the map strictly more even, measured by the sum of squared deviations. So the
// loop in [plan.level] terminates.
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
