package vbmap

import "slices"

// grade rates a finished plan, most important first; less is better.
type grade [5]int

// The components of a [grade].
const (
	gradeGroups = iota // replicas that share a group although it could be avoided
	gradeEven          // deviation of nodes from their shares of replicas
	gradeCost          // copies to build and actives to change
	gradeWhole         // copies to build from scratch
	gradeSizes         // deviation of nodes from their shares of data
)

// With groups, saving the last few copies can take two changes of actives each, for vbuckets that
// could otherwise stay. So with groups, a new copy costs slightly less than two such changes;
// without groups, it costs more than all such changes together.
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

// visibleGrade is the grade as a user sees it in the counts: the balance is the largest difference
// between two nodes of a group, relative to their shares, and 1 counts as even. That allows
// comparing plans that give the remainder to different nodes.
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

// excess is how far a node with this many replicas is from its share, rounded down or up.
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

// evenEnough reports whether the balance is good enough not to move data for it. Where groups keep
// the nodes from having equal numbers of replicas, small deviations are accepted too.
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
	return grade[gradeGroups] == 0 && (grade[gradeEven] == 0 || p.kept && p.evenEnough())
}

// betterThan compares finished plans. If limits make perfect balance impossible, slightly better
// balance is no reason to leave the current map.
func (p *plan) betterThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if other.kept && a[gradeGroups] == b[gradeGroups] && (4*a[gradeEven] > 3*b[gradeEven] || other.evenEnough()) {
		return false
	}
	return slices.Compare(a[:], b[:]) < 0
}

// noDearerThan reports whether a past map can replace a plan made without it: it must be as good,
// and cost no more copies and changes of actives. Which nodes get the remainder of the actives does
// not matter.
func (p *plan) noDearerThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if a[gradeGroups] > b[gradeGroups] || a[gradeEven] > b[gradeEven] && !p.evenEnough() {
		return false
	}
	mine, theirs := p.cost(), other.cost()
	return mine.NewCopies <= theirs.NewCopies && mine.ActiveChanges <= theirs.ActiveChanges+p.countRoundedUp()
}

// countRoundedUp is the number of nodes that get new actives and have one more than their share
// rounded down.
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

// sameGroup counts the replicas of a vbucket in a group that already has a copy; twice if it has
// the active.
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
