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

// These weights say how bad it is to build a new copy, compared with changing a vbucket's active (a
// handover).
//
// Normally copyAlone and handoverAlone apply, and a new copy outweighs any number of handovers.
//
// The InGroups weights apply if server groups or Params.MaxSlaves restrict where copies may go.
// They make a copy slightly cheaper than two handovers. Otherwise a plan might disturb two more
// vbuckets just to save one copy.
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

// visibleGrade is like [plan.grade], but rates the balance of replicas by the worst case instead of
// a sum of squares. It takes the largest difference between two nodes of the same server group,
// relative to their fair shares.
//
// A difference of 1 counts as perfect, because it is unavoidable if the replicas don't divide
// evenly.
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

// cost counts the new copies and the changes of actives that it takes to get from the current map
// to the planned one.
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

// excess returns how far the given number of replicas is from the node's fair share, whether above
// or below. A fractional share may be rounded either way. For example, with a share of 10.5, the
// result is 0 for 10 or 11 replicas, and 1 for 9 or 12.
func (p *plan) excess(node, load int) int {
	most := p.share[node] + 1
	if p.exact[node] {
		most--
	}
	return max(load-most, p.share[node]-load, 0)
}

// imbalance measures how unevenly the plan spreads the replicas. It takes the difference between
// each node's number of replicas and its fair share, and returns the sum of the squares.
func (p *plan) imbalance() int {
	sum := 0
	for node, load := range p.loads() {
		excess := p.excess(node, load)
		sum += excess * excess
	}
	return sum
}

// evenEnough reports whether the replicas are spread evenly enough that it isn't worth moving data
// to do better.
//
// If all nodes should have the same number of replicas, each must have exactly that number, apart
// from rounding. If server groups or weights give the nodes different targets, a small deviation is
// accepted: see [evenTolerance].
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

// evenTolerance sets how much imbalance [plan.evenEnough] accepts rather than move data. A node
// that should have n replicas may be off by up to 1 + n/evenTolerance.
const evenTolerance = 16

// isPerfect reports whether the plan's map leaves nothing to improve: its copies are in separate
// server groups, and its replicas are balanced. If the plan keeps the current map, a nearly even
// balance is enough. The cost of moving to the map is not considered.
func (p *plan) isPerfect() bool {
	grade := p.grade()
	return grade[gradeGroups] == 0 && (grade[gradeEven] == 0 || (p.kept && p.evenEnough()))
}

// betterThan reports whether p is better than the given plan. Both must be finished.
//
// A plan that leaves the current map unchanged has an advantage: p doesn't beat it by balancing the
// replicas only slightly better. Server groups and Params.MaxSlaves can make perfect balance
// impossible, and small gains then aren't worth moving data for.
func (p *plan) betterThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if other.kept && a[gradeGroups] == b[gradeGroups] && (4*a[gradeEven] > 3*b[gradeEven] || other.evenEnough()) {
		return false
	}
	return slices.Compare(a[:], b[:]) < 0
}

// noDearerThan reports whether p, which reuses a past map, is as good as a freshly generated plan.
// It compares how well the plans separate copies into server groups, how evenly they spread the
// replicas, and how much they move.
func (p *plan) noDearerThan(other *plan) bool {
	a, b := p.grade(), other.grade()
	if a[gradeGroups] > b[gradeGroups] {
		return false
	}
	even := a[gradeEven] <= b[gradeEven] || p.evenEnough()
	// If nodes have old copies to reuse, prefer the plan that builds fewer copies from scratch.
	// That plan may spread the replicas less evenly, but not so unevenly that the next rebalance
	// would move them again.
	if len(p.params.OldCopies) > 0 && a[gradeWhole] != b[gradeWhole] {
		return a[gradeWhole] < b[gradeWhole] && (even || p.isFinal())
	}
	mine, theirs := p.cost(), other.cost()
	return even && mine.NewCopies <= theirs.NewCopies && mine.ActiveChanges <= theirs.ActiveChanges+p.countRoundedUp()
}

// isFinal reports whether the planned map is stable: if it were the current map, another rebalance
// would leave it unchanged.
func (p *plan) isFinal() bool {
	next := p.params
	next.Current = p.chains()
	next.Past = nil
	next.OldCopies = nil
	return next.best().kept
}

// countRoundedUp counts the nodes that gain actives under the plan, and end up with more than their
// fair share rounded down.
//
// Another plan might leave those extra actives where they are. So [plan.noDearerThan] tolerates one
// more change of active for each such node.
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

// sameGroup returns a penalty for copies of vb that share a server group. Each replica in the
// active's group adds 2. Any other replica adds 1 if an earlier replica is in the same group.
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
