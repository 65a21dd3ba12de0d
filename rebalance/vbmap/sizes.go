package vbmap

import (
	"cmp"
	"maps"
	"slices"
)

// If vbuckets differ in size, nodes with the same number of copies can hold different amounts of
// data. The code in this file evens that out: a node with too much data trades a large vbucket for
// a smaller one from a node with too little.
//
// A trade must not make the rebalance more expensive, so it typically redirects copies that have to
// be built anyway.

const (
	// Copies are only swapped if a node deviates from its share of the data by more than
	// 1/sizeTolerance of that share.
	sizeTolerance = 16
	// maxSize prevents sums from overflowing.
	maxSize = int64(1) << 44
	// mostSizeWork bounds the time spent on evening out the nodes' amounts of data. The search
	// stops after it has looked at this many nodes and copies in total.
	mostSizeWork = 1 << 20
	// sizeTakers limits the partners for a swap: a node that has too much data only tries this many
	// of the emptiest nodes.
	sizeTakers = 8
)

// sizeExcess returns two amounts of data for each node: how much more the plan gives the node than
// it should have, and how much it should have according to its weight. The first is negative if the
// node gets too little.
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

// unevenSizes measures how unevenly the plan spreads the data. Each node may deviate a little from
// its fair amount: see [sizeTolerance]. The result is the largest amount by which any node exceeds
// that tolerance, or 0 if none does.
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

// step makes one swap of copies between a node with more data and a node with less. It tries the
// fullest and the emptiest nodes first. It returns false if it finds no useful swap.
//
// Every swap makes the data strictly more even, measured by the sum of squared deviations. So a
// loop that calls step terminates.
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

// exchange tries to shift data from the first node to the second, by trading a larger vbucket for a
// smaller one. It trades an active for an active, or a replica for a replica.
//
// It only considers trades that don't make the rebalance more expensive, and picks the one that
// leaves the two nodes most even. It returns false if no trade helps.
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
				// If vb is traded for a vbucket that is smaller by d, one node loses d and the
				// other gains d, so the gap between them shrinks by 2*d. The ideal partner is
				// therefore smaller than vb by half the gap.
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

// candidatesByCost lists the vbuckets that the first node could give to the second in a swap. It
// considers either the first node's actives or its replicas, depending on the role.
//
// The vbuckets are grouped by how much the transfer would add to the cost of the rebalance: see
// [sizeLeveller.costOf]. Each group is sorted by size, smallest first.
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

// costOf returns how much more the rebalance would cost if a copy of vb that is planned for the
// first node went to the second instead. The result is negative for a saving. Building a copy costs
// much more than changing the active.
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
