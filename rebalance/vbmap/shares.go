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

// fewReplicas is the number of replicas per node up to which a difference of one replica is
// significant.
const fewReplicas = 100

// wholeActives rounds each group's share of actives, preferably towards its current number. The
// rounding must not make the groups' numbers of replicas less even.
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

// extremes returns the least and the most loaded of the eligible groups, with their loads.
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

// nearestActives returns two numbers of actives for each group. whole is the number closest to the
// current one that still gives each node its share, and most is the largest number allowed.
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

// loads is the number of replicas that a node of weight 1 gets in each group, if copies are
// separated as far as possible and spread as evenly as that allows.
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

// apart returns the number of replicas in each group when there are at least as many groups as
// copies. A group then has at most one copy of each vbucket. A group whose share would be larger is
// capped at one copy of every vbucket, and the other groups share the rest.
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

// crowdedLoads returns the number of replicas in each group when there are fewer groups than
// copies, which means two or three groups. Each group has at least one copy of each vbucket, and
// the active's group gets no second copy while other groups have free nodes.
func (g groupSums) crowdedLoads(replicas int) []float64 {
	loads := make([]float64, len(g.size))
	nodes := 0
	for _, size := range g.size {
		nodes += size
	}
	// choice is a set of replicas that can go to either of two groups, and how many go
	// to the first.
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
