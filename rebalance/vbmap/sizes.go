package vbmap

import (
	"cmp"
	"maps"
	"slices"
)

// Nodes with the same number of copies hold equal amounts of data only if all vbuckets are equally
// large. Otherwise a fuller node swaps a large vbucket for a smaller one from an emptier node,
// provided that this costs no extra copy or change of an active. The number of copies on each node
// does not change.

const (
	// Copies are only swapped if a node deviates from its share of the data by more than
	// 1/sizeTolerance of that share.
	sizeTolerance = 16
	// maxSize prevents sums from overflowing.
	maxSize = int64(1) << 44
	// mostSizeWork limits the search for swaps that even out the nodes' amounts of data. Each node
	// or copy that the search examines counts as one unit of work.
	mostSizeWork = 1 << 20
	// sizeTakers limits the partners for a swap: a node that has too much data only tries this many
	// of the emptiest nodes.
	sizeTakers = 8
)

// sizeExcess returns, for each node, the amount of data beyond its weighted share, and
// the share itself.
func (p *plan) sizeExcess() (excess, share []int64) {
	excess, share = make([]int64, len(p.nodes)), make([]int64, len(p.nodes))
	total := int64(0)
	for vb, active := range p.active {
		size := p.params.Sizes[vb]
		excess[active] += size
		total += size
		for _, node := range p.replica[vb] {
			excess[node] += size
			total += size
		}
	}
	weights, sum := p.weights()
	for node, weight := range weights {
		share[node] = int64(float64(total) * float64(weight) / float64(sum))
		excess[node] -= share[node]
	}
	return excess, share
}

// unevenSizes measures how unevenly the plan spreads the data. It finds the node that is furthest
// outside the tolerated range around its share of the data (see [sizeTolerance]), and returns how
// far outside it is. The result is 0 if all nodes are within their ranges.
func (p *plan) unevenSizes() int {
	if p.params.Sizes == nil {
		return 0
	}
	worst := int64(0)
	excess, share := p.sizeExcess()
	for node, e := range excess {
		worst = max(worst, max(e, -e)-share[node]/sizeTolerance)
	}
	return int(worst)
}

// evenOutSizes swaps copies between nodes as long as that brings both closer to their shares.
func (p *plan) evenOutSizes() {
	if p.params.Sizes == nil {
		return
	}
	l := sizeLeveller{exchanges: newExchanges(p), on: make([][2][]int, len(p.nodes)), work: mostSizeWork}
	l.excess, l.share = p.sizeExcess()
	for vb, active := range p.active {
		l.on[active][activeRole] = append(l.on[active][activeRole], vb)
		for _, node := range p.replica[vb] {
			l.on[node][replicaRole] = append(l.on[node][replicaRole], vb)
		}
	}
	for l.work > 0 && l.step() {
	}
}

type sizeLeveller struct {
	exchanges
	excess, share []int64
	// on lists, by node and role, the vbuckets of which the node has a copy.
	on [][2][]int
	// work is the remaining search budget, in copies examined.
	work int
}

// step makes one swap, between the fullest node and the emptiest node that can swap with it. It
// returns false if no swap is possible. Every swap reduces the sum of squared deviations, so
// levelling terminates.
func (l *sizeLeveller) step() bool {
	l.work -= len(l.nodes)
	order := make([]int, len(l.nodes))
	for node := range order {
		order[node] = node
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(l.excess[b], l.excess[a]) })
	for _, from := range order {
		for _, to := range slices.Backward(order[max(0, len(order)-sizeTakers):]) {
			off := max(l.excess[from]-l.share[from]/sizeTolerance, -l.excess[to]-l.share[to]/sizeTolerance)
			if l.excess[from] <= l.excess[to] || off <= 0 {
				break
			}
			if l.exchange(from, to) {
				return true
			}
			if l.work <= 0 {
				return false
			}
		}
	}
	return false
}

// exchange swaps a copy on the fuller node from for a copy on the emptier node to. Both copies are
// actives, or both are replicas. Of the swaps that make the plan no more expensive, it picks the
// one that best evens out the two nodes' amounts of data. It returns false if no swap helps.
func (l *sizeLeveller) exchange(from, to int) bool {
	gap := l.excess[from] - l.excess[to]
	best, bestLeft := [3]int{-1}, gap
	for role := range l.on[from] {
		byCost := l.candidatesByCost(to, from, role)
		for _, cost := range slices.Sorted(maps.Keys(byCost)) {
			theirs := byCost[cost]
			for _, vb := range l.on[from][role] {
				l.work--
				if slices.Contains(l.replica[vb], to) || l.active[vb] == to || l.costOf(vb, from, to, role)+cost > 0 {
					continue
				}
				// A swap narrows the gap between the two nodes by twice the difference between the
				// two sizes. So look for a vbucket that is smaller than vb by half of the gap.
				at, _ := slices.BinarySearchFunc(theirs, l.params.Sizes[vb]-gap/2, func(other int, size int64) int {
					return cmp.Compare(l.params.Sizes[other], size)
				})
				for _, other := range theirs[max(0, at-4):min(len(theirs), at+4)] {
					l.work--
					left := gap - 2*(l.params.Sizes[vb]-l.params.Sizes[other])
					if left = max(left, -left); left < bestLeft && l.isAllowed(vb, other, from, to, role) {
						best, bestLeft = [3]int{vb, other, role}, left
					}
				}
			}
		}
	}
	if best[0] < 0 {
		return false
	}
	l.swapCopies(best[0], best[1], from, to, best[2])
	return true
}

// candidatesByCost returns the vbuckets whose copy in the given role could move from the argument
// node to the node taker. The map's key is the extra cost of that change, as in
// [sizeLeveller.costOf]. Each list is sorted by size, with the smallest vbucket first.
func (l *sizeLeveller) candidatesByCost(node, taker, role int) map[int][]int {
	byCost := map[int][]int{}
	for _, vb := range l.on[node][role] {
		l.work--
		if l.active[vb] != taker && !slices.Contains(l.replica[vb], taker) {
			cost := l.costOf(vb, node, taker, role)
			byCost[cost] = append(byCost[cost], vb)
		}
	}
	for _, vbuckets := range byCost {
		slices.SortStableFunc(vbuckets, func(a, b int) int { return cmp.Compare(l.params.Sizes[a], l.params.Sizes[b]) })
	}
	return byCost
}

// costOf returns the extra cost of reassigning a copy of vb between the nodes from and to. It
// counts copies to build and changes of actives; a copy to build outweighs any change of actives.
func (l *sizeLeveller) costOf(vb, from, to, role int) int {
	cost := l.toBuild(vb, to) - l.toBuild(vb, from)
	if role == activeRole {
		if l.was[vb] == from {
			cost++
		}
		if l.was[vb] == to {
			cost--
		}
	}
	return cost
}

func (l *sizeLeveller) swapCopies(vb, other, from, to, role int) {
	l.replaceCopy(vb, from, to, role)
	l.replaceCopy(other, to, from, role)
	l.on[from][role][slices.Index(l.on[from][role], vb)] = other
	l.on[to][role][slices.Index(l.on[to][role], other)] = vb
	more := l.params.Sizes[vb] - l.params.Sizes[other]
	l.excess[from] -= more
	l.excess[to] += more
}
