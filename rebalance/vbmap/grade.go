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

// These are the relative costs of building a copy and of changing a vbucket's active (a handover).
//
// The first pair applies if server groups or Params.MaxSlaves restrict where copies may go.
// Avoiding the last few new copies can then take two handovers each, in vbuckets that would
// otherwise not move. That isn't worthwhile, so a new copy costs slightly less than two handovers.
//
// The second pair applies otherwise. It makes one new copy cost more than all handovers together.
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

// visibleGrade is like [plan.grade], but measures the balance of replicas as a user would see it.
// It subtracts each node's share from its number of replicas, and takes the largest difference
// between two nodes of the same server group.
//
// A difference of 1 is graded like none. If the replicas don't divide evenly, some nodes must get
// one more, and it shouldn't matter which nodes a plan picks for that.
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

// excess returns by how many replicas node would miss its share, in either direction, if it had
// load replicas. If the share isn't a whole number, both rounding it down and rounding it up count
// as meeting it.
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

// evenEnough reports whether the plan's replicas are so well balanced that improving the balance
// isn't worth moving data. If all nodes have the same share of the replicas, each node must meet
// its share. If the shares differ, as they can with server groups or weights, a node may miss its
// share slightly: see [evenTolerance].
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

// evenTolerance sets how far a node may be from its share of the replicas in [plan.evenEnough]: by
// one replica, plus the share divided by evenTolerance. The current map isn't changed merely to
// correct such a deviation.
const evenTolerance = 16

// isPerfect reports whether the plan's map leaves nothing to improve: its copies are in separate
// server groups, and its replicas are balanced. If the plan keeps the current map, a nearly even
// balance is enough. The cost of moving to the map is not considered.
func (p *plan) isPerfect() bool {
	grade := p.grade()
	return grade[gradeGroups] == 0 && (grade[gradeEven] == 0 || (p.kept && p.evenEnough()))
}

// betterThan reports whether p is a better plan than other. Both plans must be finished.
//
// If other keeps the current map, p has to be clearly better. Server groups and Params.MaxSlaves
// can make perfect balance impossible, and a slightly better balance then doesn't justify moving
// data.
func (p *plan) betterThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if other.kept && a[gradeGroups] == b[gradeGroups] && (4*a[gradeEven] > 3*b[gradeEven] || other.evenEnough()) {
		return false
	}
	return slices.Compare(a[:], b[:]) < 0
}

// noDearerThan reports whether p, a plan that reuses a past map, can replace a newly generated
// plan. It can if it separates and balances the copies just as well, and needs no more new copies
// or changes of actives.
//
// If the actives don't divide evenly, some nodes get one more than the rest. The two plans may give
// those extra actives to different nodes, so p is allowed the changes of actives that this causes.
//
// If Params.OldCopies is set, the plan that builds fewer copies from scratch is preferred, even if
// it has more new copies or changes of actives in total.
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
