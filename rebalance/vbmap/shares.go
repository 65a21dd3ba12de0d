package vbmap

import "math"

// A node's share of copies depends on its weight and, for replicas, on the groups. The replicas of
// a group's actives are all in other groups, so the nodes of a small group get more replicas than
// those of a large group. The layout of the groups therefore limits how evenly the nodes can be
// loaded.

// setShares computes the actives and replicas that each node should have, rounded down, and the
// actives of each group.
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
	// weight is the sum of the weights, actives the sum of the shares of actives.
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

// fewReplicas is the number of replicas per node below which one replica more or less matters. If
// every node gets at least this many, [plan.wholeActives] ignores how its rounding affects the
// replicas.
const fewReplicas = 100

// wholeActives returns the number of actives that each server group should have. A group's exact
// share may be a fraction, which is preferably rounded towards the number of actives that the group
// has now. But a group's actives determine how many replicas the other groups get. So the rounding
// is adjusted if it would spread the replicas less evenly than the exact shares do.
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
		// More actives in a group mean fewer replicas there, and more elsewhere.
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

// extremes finds the server groups with the lowest and the highest load. It returns the two loads,
// and the numbers of the two groups in at, where -1 means that none was found. The functions
// mayBeLeast and mayBeLargest say which groups may be picked for each result. A nil function allows
// all groups.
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

// nearestActives returns two numbers of actives for each server group. The result whole is as close
// as possible to the number that the group has now, given that each of its nodes must get its
// share, rounded down or up. The result most is the number that the group would have if all its
// nodes' shares were rounded up.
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

// loads returns, for each server group, the number of replicas that a node of weight 1 in that
// group should get. It assumes that the copies of a vbucket are in different groups wherever
// possible, and that the replicas are otherwise spread as evenly as possible.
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

// apart returns the number of replicas that each server group should have, if there are enough
// groups to put each copy of a vbucket in a different one. The replicas are divided by the groups'
// weights. But a group can only take one replica of each vbucket whose active is elsewhere. If its
// weight would give it more, the other groups share the excess.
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

// crowdedLoads returns the number of replicas that each server group should have, if a vbucket has
// more copies than there are groups. That can only happen with two or three groups. Every group
// then gets at least one copy of each vbucket. The remaining replicas go to the groups that don't
// have the active, and only go to the active's group if those have too few nodes.
func (g groupSums) crowdedLoads(replicas int) []float64 {
	loads := make([]float64, len(g.size))
	nodes := 0
	for _, size := range g.size {
		nodes += size
	}
	// A choice describes the replicas that may go to either of two groups. extra is the number of
	// these replicas, and first is how many of them go to groups[0].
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
