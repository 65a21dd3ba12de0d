package vbmap

import "math"

// This file computes each node's fair share of the actives and of the replicas. Both depend on the
// node's weight.
//
// The share of replicas also depends on the server groups, because replicas go to other groups than
// their active. For example, with two groups and one replica, the smaller group holds the replicas
// of all actives in the larger group. So groups of unequal size can make a perfectly even load
// impossible.

// setShares computes the targets for a balanced map: how many actives and replicas each node should
// have, rounded down, and how many actives each server group should have.
func (p *plan) setShares() {
	weights, sum := p.weights()
	p.activeShare = make([]int, len(p.nodes))
	p.share = make([]int, len(p.nodes))
	p.exact = make([]bool, len(p.nodes))
	for node, weight := range weights {
		p.activeShare[node] = p.params.VBuckets * weight / sum
		p.share[node] = p.replicas * p.params.VBuckets * weight / sum
		p.exact[node] = p.replicas*p.params.VBuckets*weight%sum == 0
	}
	if p.groups == 1 {
		return
	}
	g := p.groupSums()
	p.groupShare = p.wholeActives(g)
	loads := g.loads(p.replicas)
	for node, weight := range weights {
		share := loads[p.group[node]] * float64(weight)
		p.share[node], p.exact[node] = roundDown(share), roundDown(share) == roundUp(share)
	}
}

// roundDown and roundUp treat a value within floating-point error of a whole number as that number.
func roundDown(x float64) int { return int(math.Floor(x + 1e-6)) }
func roundUp(x float64) int   { return int(math.Ceil(x - 1e-6)) }

// groupSums has totals over the nodes of each group.
type groupSums struct {
	size []int
	// weight[g] is the total weight of the nodes in group g. actives[g] is the number of actives
	// that those nodes should have together, which may be a fraction.
	weight, actives []float64
}

func (p *plan) groupSums() groupSums {
	g := groupSums{make([]int, p.groups), make([]float64, p.groups), make([]float64, p.groups)}
	weights, sum := p.weights()
	for node, weight := range weights {
		g.size[p.group[node]]++
		g.weight[p.group[node]] += float64(weight)
	}
	for group, weight := range g.weight {
		g.actives[group] = float64(p.params.VBuckets) * weight / float64(sum)
	}
	return g
}

// fewReplicas is the number of replicas per node below which an imbalance of one replica matters.
// [plan.wholeActives] only corrects such an imbalance if some node has fewer replicas than this.
const fewReplicas = 100

// wholeActives decides how many actives each server group gets, by rounding its nodes' fair shares
// to whole numbers. To save moves, it prefers the number that each group has now.
//
// An active's replicas go to the other groups, so the rounding can unbalance the replicas.
// wholeActives then shifts actives between the groups to compensate.
func (p *plan) wholeActives(g groupSums) []int {
	whole, most := p.nearestActives(g)
	least, many, _ := extremes(g.loads(p.replicas), nil, nil)
	limit := max(1, roundUp(many-least))
	for group, n := range whole {
		g.actives[group] = float64(n)
	}
	for range p.nodes {
		loads := g.loads(p.replicas)
		few, many, _ := extremes(loads, nil, nil)
		if few >= fewReplicas || roundUp(many)-roundDown(few) <= limit {
			break
		}
		// A group normally holds only replicas of other groups' actives, so it gets more replicas
		// by giving up an active. To narrow the gap, move one active from the group with the fewest
		// replicas per node to the group with the most.
		_, _, at := extremes(loads,
			func(group int) bool { return whole[group] > most[group]-g.size[group] },
			func(group int) bool { return whole[group] < most[group] })
		if at[0] < 0 || at[1] < 0 || loads[at[0]] >= loads[at[1]] {
			break
		}
		for i, step := range [2]int{-1, 1} {
			whole[at[i]] += step
			g.actives[at[i]] = float64(whole[at[i]])
		}
	}
	return whole
}

// extremes returns the lowest and the highest of the server groups' loads, and the numbers of those
// two groups. A number is -1 if no group qualifies.
//
// The two callbacks are optional filters. The first says which groups may be picked as the lowest,
// and the second which may be picked as the highest.
func extremes(loads []float64, mayBeLeast, mayBeLargest func(group int) bool) (least, largest float64, at [2]int) {
	least, at = math.Inf(1), [2]int{-1, -1}
	for group, load := range loads {
		if load < least && (mayBeLeast == nil || mayBeLeast(group)) {
			least, at[0] = load, group
		}
		if load > largest && (mayBeLargest == nil || mayBeLargest(group)) {
			largest, at[1] = load, group
		}
	}
	return least, largest, at
}

// nearestActives divides the actives among the server groups, staying as close to the current map
// as balance allows. Balance means that every node gets its fair share, rounded down or up.
//
// The first result is the number of actives for each group. The second is each group's upper limit,
// which it reaches if every one of its nodes gets one active more than its rounded-down share.
func (p *plan) nearestActives(g groupSums) (whole, most []int) {
	whole, most = make([]int, p.groups), make([]int, p.groups)
	now, left := make([]int, len(p.nodes)), p.params.VBuckets
	for _, node := range p.was {
		if node != nobody {
			now[node]++
		}
	}
	for node, group := range p.group {
		n := max(p.activeShare[node], min(p.activeShare[node]+1, now[node]))
		whole[group] += n
		most[group] += p.activeShare[node] + 1
		left -= n
	}
	step := 1
	if left < 0 {
		step = -1
	}
	for ; left != 0; left -= step { // the group that is furthest off gets one more, or one less
		best, furthest := -1, 0.0
		for group, actives := range g.actives {
			off := float64(step) * (actives - float64(whole[group]))
			if n := whole[group] + step; n >= most[group]-g.size[group] && n <= most[group] && (best < 0 || off > furthest+1e-6) {
				best, furthest = group, off
			}
		}
		whole[best] += step
	}
	return whole, most
}

// loads returns the fair number of replicas per node in each server group, for a node of weight 1.
// It assumes that a vbucket's copies go to different groups wherever possible, and that the
// replicas are spread as evenly as that allows.
func (g groupSums) loads(replicas int) []float64 {
	var loads []float64
	if replicas < len(g.size) {
		loads = g.apart(replicas)
	} else {
		loads = g.crowdedLoads(replicas)
	}
	for group := range loads {
		loads[group] /= g.weight[group]
	}
	return loads
}

// apart returns how many replicas each server group should have in total. It handles the case that
// there are enough groups to put every copy of a vbucket in a different one.
//
// The replicas are shared in proportion to the groups' weights, up to a cap. A group can hold at
// most one replica of each vbucket, and none of the vbuckets that are active in it. Whatever
// exceeds a group's cap goes to the other groups.
func (g groupSums) apart(replicas int) []float64 {
	total := 0.0
	for _, actives := range g.actives {
		total += actives
	}
	loads, full := make([]float64, len(g.size)), make([]bool, len(g.size))
	for {
		left, weight := float64(replicas)*total, 0.0
		for group := range loads {
			if full[group] {
				left -= loads[group]
			} else {
				weight += g.weight[group]
			}
		}
		more := false
		for group := range loads {
			if full[group] {
				continue
			}
			loads[group] = left * g.weight[group] / weight
			if most := total - g.actives[group]; loads[group] > most+1e-6 {
				loads[group] = most
				full[group] = true
				more = true
			}
		}
		if !more {
			return loads
		}
	}
}

// crowdedLoads returns how many replicas each server group should have in total. It handles the
// case that a vbucket has more copies than there are groups, which is only possible with two or
// three groups.
//
// Every group first gets one copy of each vbucket. The remaining replicas avoid the active's group,
// unless the other groups have too few nodes for them.
func (g groupSums) crowdedLoads(replicas int) []float64 {
	loads := make([]float64, len(g.size))
	nodes := 0
	for _, size := range g.size {
		nodes += size
	}
	// A choice describes the replicas of one group's actives that may go to either of two other
	// groups. For example, with three groups and three replicas, the third replica is free to go to
	// either. There are choice.extra such replicas, of which choice.first go to groups[0].
	type choice struct {
		groups       [2]int
		extra, first float64
	}
	var choices []choice
	for home, actives := range g.actives {
		away := min(replicas, nodes-g.size[home])
		loads[home] += float64(replicas-away) * actives
		extra := away - (len(g.size) - 1)
		var roomy []int
		for group, size := range g.size {
			if group == home {
				continue
			}
			loads[group] += actives
			if size > 1 {
				roomy = append(roomy, group)
			}
		}
		switch {
		case extra <= 0:
		case len(roomy) == 1:
			loads[roomy[0]] += float64(extra) * actives
		default: // three groups and three replicas: there is one
			choices = append(choices, choice{[2]int(roomy), actives, actives / 2})
			loads[roomy[0]] += actives / 2
			loads[roomy[1]] += actives / 2
		}
	}
	for range 100 { // each choice in turn evens out its two groups
		for i := range choices {
			c := &choices[i]
			a, b := c.groups[0], c.groups[1]
			even := (loads[a] + loads[b]) * g.weight[a] / (g.weight[a] + g.weight[b])
			first := min(c.extra, max(0, c.first+even-loads[a]))
			loads[a] += first - c.first
			loads[b] -= first - c.first
			c.first = first
		}
	}
	return loads
}
