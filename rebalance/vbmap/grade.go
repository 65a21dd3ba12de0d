package vbmap

import "slices"

// grade rates a finished plan. Its components are in order of importance, and lower is better.
type grade [5]int

// The components of a [grade].
const (
	gradeGroups = iota // replicas that share a group although it could be avoided
	gradeEven          // deviation of nodes from their shares of replicas
	gradeCost          // copies to build and actives to change
	gradeWhole         // copies to build from scratch
	gradeSizes         // deviation of nodes from their shares of data
)

// With server groups, avoiding each of the last few new copies can require two changes of actives,
// in vbuckets that would otherwise not move. So with groups, a new copy costs slightly less than
// two changes of actives. Without groups, it costs more than all changes of actives together.
const (
	copyInGroups, handoverInGroups = 9, 5
	copyAlone, handoverAlone       = 1 << 20, 1
)

func (p *plan) grade() grade {
	var sameGroup, whole int
	for vb, active := range p.active {
		sameGroup += p.sameGroup(vb)
		for _, node := range append(p.replica[vb][:len(p.replica[vb]):len(p.replica[vb])], active) {
			if !slices.Contains(p.held[vb], node) && !slices.Contains(p.left[vb], node) {
				whole++
			}
		}
	}
	cost := p.cost()
	weighed := cost.NewCopies*copyAlone + cost.ActiveChanges*handoverAlone
	if p.handover != seatHandover {
		weighed = cost.NewCopies*copyInGroups + cost.ActiveChanges*handoverInGroups
	}
	return grade{sameGroup, p.imbalance(), weighed, whole, p.unevenSizes()}
}

// visibleGrade is like grade, but measures balance as a user would from the replica counts: as the
// largest difference between two nodes of a group, relative to their shares. A difference of 1
// counts as even, so that plans that give the remainder to different nodes can be compared.
func (p *plan) visibleGrade() grade {
	g := p.grade()
	beyond := make([]int, len(p.nodes))
	for node := range beyond {
		beyond[node] = -p.share[node]
	}
	for _, replicas := range p.replica {
		for _, node := range replicas {
			beyond[node]++
		}
	}
	most, least := map[int]int{}, map[int]int{}
	g[gradeEven] = 1
	for node, n := range beyond {
		group := p.group[node]
		if _, ok := most[group]; !ok {
			most[group], least[group] = n, n
		}
		most[group], least[group] = max(most[group], n), min(least[group], n)
		g[gradeEven] = max(g[gradeEven], most[group]-least[group])
	}
	return g
}

// cost is the cost of getting to the plan.
func (p *plan) cost() Cost {
	var cost Cost
	for vb, active := range p.active {
		if active != p.was[vb] {
			cost.ActiveChanges++
		}
		if !slices.Contains(p.held[vb], active) {
			cost.NewCopies++
		}
		for _, node := range p.replica[vb] {
			if !slices.Contains(p.held[vb], node) {
				cost.NewCopies++
			}
		}
	}
	return cost
}

// loads is the number of replicas of each node.
func (p *plan) loads() []int {
	loads := make([]int, len(p.nodes))
	for _, nodes := range p.replica {
		for _, node := range nodes {
			loads[node]++
		}
	}
	return loads
}

// excess returns how far load, a number of replicas, is from node's share, which may be rounded
// down or up.
func (p *plan) excess(node, load int) int {
	most := p.share[node] + 1
	if p.exact[node] {
		most--
	}
	return max(load-most, p.share[node]-load, 0)
}

// imbalance is the sum of the squared deviations from the nodes' shares.
func (p *plan) imbalance() int {
	sum := 0
	for node, load := range p.loads() {
		excess := p.excess(node, load)
		sum += excess * excess
	}
	return sum
}

// evenEnough reports whether the plan is so well balanced that improving it isn't worth moving
// data. Where groups prevent the nodes from having equal numbers of replicas, small deviations are
// accepted too.
func (p *plan) evenEnough() bool {
	if slices.Min(p.share) == slices.Max(p.share) {
		return p.imbalance() == 0
	}
	for node, load := range p.loads() {
		if p.excess(node, load) > 1+p.share[node]/evenTolerance {
			return false
		}
	}
	return true
}

// A map is kept if no node deviates from its share of replicas by more than
// 1/evenTolerance of that share.
const evenTolerance = 16

// isPerfect reports whether the plan is optimal, apart from the cost of reaching it.
func (p *plan) isPerfect() bool {
	grade := p.grade()
	return grade[gradeGroups] == 0 && (grade[gradeEven] == 0 || (p.kept && p.evenEnough()))
}

// betterThan reports whether p is better than other; both must be finished. If limits make perfect
// balance impossible, a slightly better balance doesn't justify changing the current map.
func (p *plan) betterThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if other.kept && a[gradeGroups] == b[gradeGroups] && (4*a[gradeEven] > 3*b[gradeEven] || other.evenEnough()) {
		return false
	}
	return slices.Compare(a[:], b[:]) < 0
}

// noDearerThan reports whether the plan p, which reuses a past map, can replace the newly generated
// plan other. For that, p must be as good as other, and must need no more new copies or changes of
// actives. It does not matter which nodes get the remainder of the actives. If old copies are
// known, the number of copies to build from scratch counts before the other costs.
func (p *plan) noDearerThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if a[gradeGroups] > b[gradeGroups] {
		return false
	}
	even := a[gradeEven] <= b[gradeEven] || p.evenEnough()
	if len(p.params.OldCopies) > 0 && a[gradeWhole] != b[gradeWhole] {
		return a[gradeWhole] < b[gradeWhole] && (even || p.isFinal())
	}
	mine, theirs := p.cost(), other.cost()
	return even && mine.NewCopies <= theirs.NewCopies && mine.ActiveChanges <= theirs.ActiveChanges+p.countRoundedUp()
}

// isFinal reports whether another rebalance would leave the plan's map as it is.
func (p *plan) isFinal() bool {
	next := p.params
	next.Current = p.chains()
	next.Past = nil
	next.OldCopies = nil
	return next.best().kept
}

// countRoundedUp counts the nodes that get new actives, and end up with one active more than their
// rounded-down share.
func (p *plan) countRoundedUp() int {
	now, then := make([]int, len(p.nodes)), make([]int, len(p.nodes))
	for vb, active := range p.active {
		then[active]++
		if p.was[vb] != nobody {
			now[p.was[vb]]++
		}
	}
	n := 0
	for node := range then {
		if then[node] > now[node] && then[node] > p.activeShare[node] {
			n++
		}
	}
	return n
}

// sameGroup counts the replicas of vb that are in a group that already has a copy of vb. A replica
// in the active's group counts twice.
func (p *plan) sameGroup(vb int) int {
	if p.groups == 1 {
		return 0
	}
	times := 0
	for i, node := range p.replica[vb] {
		switch {
		case p.group[node] == p.group[p.active[vb]]:
			times += 2
		case slices.ContainsFunc(p.replica[vb][:i], func(other int) bool { return p.group[other] == p.group[node] }):
			times++
		}
	}
	return times
}
