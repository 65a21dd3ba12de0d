package vbmap

import "slices"

// A plan that places the actives first has to choose them without knowing where the replicas will
// go. The code in this file uses the finished plan as a guide to place all copies a second time,
// which often saves moves.

// settle makes a second pass over a finished plan, to reduce the number of new copies and changes
// of actives.
func (p *plan) settle() {
	switch {
	case p.replicas == 0:
	case p.params.replicaNodes() < len(p.nodes)-1:
		if p.replan() && p.params.VBuckets*len(p.nodes) <= mostAtOnce {
			p.replan()
		}
	case p.groups == 1 || !p.settleApart():
		p.reorient()
	}
}

// replan builds the plan a second time. If the new plan is better, replan adopts it and returns
// true.
//
// Each node may only replicate to a limited set of nodes. The second pass knows those sets from the
// first, so it can pick actives that may replicate to the existing copies.
func (p *plan) replan() bool {
	if p.params.Current == nil || p.params.VBuckets*(p.params.replicaNodes()+p.replicas) > mostAtOnce {
		return false
	}
	better := *p
	better.placeStepwise()
	if !better.betterThan(p) {
		return false
	}
	*p = better
	return true
}

// It is hard to place actives and replicas in one flow problem, because the flow could pick the
// same node for both. That can't happen if each active's server group (the vbucket's "home group")
// is fixed in advance, and the replicas only go to other groups. One flow can then place all copies
// at the lowest cost.

// settleApart tries to save moves by choosing the nodes for all actives and replicas again, in a
// single step. Each active may change its node, but not its server group, and its replicas go to
// other groups. The result is never worse, because the existing placement is one of the candidates.
//
// It returns false if some replicas would have to be in the same group as their active.
func (p *plan) settleApart() bool {
	if !p.roomApart() {
		return false
	}
	homes := make([]int, len(p.active))
	for vb, active := range p.active {
		homes[vb] = p.group[active]
	}
	return p.take(p.seatApart(homes))
}

// take validates a placement from [plan.seatApart], and adopts it as the plan. It returns false and
// changes nothing unless every vbucket has exactly one active, and every node has its fair share of
// the actives.
func (p *plan) take(active, replica [][]int) bool {
	counts, chosen := make([]int, len(p.nodes)), make([]int, len(active))
	for vb, nodes := range active {
		if len(nodes) != 1 {
			return false
		}
		chosen[vb] = nodes[0]
		counts[nodes[0]]++
	}
	for node, n := range counts {
		if n < p.activeShare[node] || n > p.activeShare[node]+1 {
			return false
		}
	}
	p.active, p.replica = chosen, replica
	return true
}

// roomApart reports whether, for each server group, there are enough nodes outside that group to
// hold all replicas of a vbucket. No replica then has to share a group with its active.
func (p *plan) roomApart() bool {
	for _, size := range p.groupSums().size {
		if len(p.nodes)-size < p.replicas {
			return false
		}
	}
	return true
}

// openRounds is the number of attempts in which [plan.placeApart] leaves the server groups of some
// actives to the solver. If the placement is still invalid after those, a final attempt prescribes
// the group of every active.
const openRounds = 2

// placeApart places all actives and replicas by solving one [flow] problem, and keeps the replicas
// out of their active's server group. Unlike [plan.settleApart], it leaves the solver free to
// choose each active's group.
//
// It returns false if some replicas would have to be in their active's group, or if the actives
// can't be balanced.
func (p *plan) placeApart() bool {
	if !p.roomApart() {
		return false
	}
	open := make([]int, p.params.VBuckets)
	for vb := range open {
		open[vb] = nobody
	}
	for round := 1; ; round++ {
		// Placing the copies may give a vbucket two actives or none: see [plan.seatApart]. If so,
		// pin that vbucket's active to one server group, and try again.
		active, replica := p.seatApart(open)
		homes, wrong := p.homes(active, replica)
		if len(wrong) == 0 {
			return p.take(active, replica)
		}
		switch {
		case round < openRounds:
			for _, vb := range wrong {
				open[vb] = homes[vb]
			}
		case round == openRounds:
			open = homes
		default:
			return false // the actives are uneven although every vbucket has a group for its active
		}
	}
}

// isApart reports whether a vbucket has exactly one active, and no replica in the active's group.
func (p *plan) isApart(active, replica []int) bool {
	return len(active) == 1 && !slices.ContainsFunc(replica, func(node int) bool { return p.group[node] == p.group[active[0]] })
}

// homes chooses a server group for each vbucket's active, based on a placement from
// [plan.seatApart]. It also lists the vbuckets that are placed wrongly: with no active, with
// several, or with a replica in the active's group.
//
// A correctly placed active keeps its group. For the others, homes picks the groups that need the
// least moving, while giving each group its fair share of the actives.
func (p *plan) homes(active, replica [][]int) (homes, wrong []int) {
	homes = make([]int, len(active))
	left := slices.Clone(p.groupShare)
	for vb := range homes {
		if p.isApart(active[vb], replica[vb]) {
			homes[vb] = p.group[active[vb][0]]
			left[homes[vb]]--
		} else {
			wrong = append(wrong, vb)
		}
	}
	source, sink := p.groups+len(wrong), p.groups+len(wrong)+1
	f := newFlow(sink+1, 2*p.groups+len(wrong)*(p.groups+1))
	for group, room := range left {
		f.connect(group, sink, max(0, room), 0)
		f.connect(group, sink, len(wrong), 1<<20)
	}
	first := make([]int, len(wrong))
	for i, vb := range wrong {
		f.connect(source, p.groups+i, 1, 0)
		for group := range p.groups {
			arc := f.connect(p.groups+i, group, 1, p.costOfHome(vb, group))
			if group == 0 {
				first[i] = arc
			}
		}
	}
	f.run(source, sink)
	for i, vb := range wrong {
		for group := range p.groups {
			if f.flowOn(first[i]+group) > 0 {
				homes[vb] = group
			}
		}
	}
	return homes, wrong
}

// costOfHome estimates the cost of putting vb's active in the given server group, and its replicas
// in other groups. It counts the copies that would have to be built, and the change of the active
// if there is one. It is a lower bound, because it ignores that other vbuckets compete for the same
// nodes.
func (p *plan) costOfHome(vb, home int) int64 {
	present, others := 0, 0
	for _, held := range p.held[vb] {
		if p.group[held] == home {
			present++
		} else {
			others++
		}
	}
	cost := copyInGroups * (max(0, 1-present) + max(0, p.replicas-others))
	if p.was[vb] == nobody || p.group[p.was[vb]] != home {
		cost += handoverInGroups
	}
	return int64(cost)
}

// seatApart places all actives and replicas by solving one [flow] problem, which keeps the copies
// of each vbucket in different server groups where possible. It returns the nodes that it has
// chosen for each vbucket.
//
// homes[vb] is the group for the vbucket's active, or -1 (the constant nobody) for any group. With
// -1, the solver only enforces the vbucket's total number of copies, so the caller must cope with
// several actives or none.
func (p *plan) seatApart(homes []int) (active, replica [][]int) {
	vbuckets := p.params.VBuckets
	perVBucket := 3 + 3*p.groups + 2*p.replicas + 2
	if p.replicas >= p.groups {
		perVBucket += len(p.nodes)
	}
	s := newSeats(p, 2, vbuckets*perVBucket+7*len(p.nodes))
	actives, replicas := s.row(), s.row()
	s.demand(actives, replicas)
	for _, vb := range p.randomOrder() {
		if homes[vb] == nobody {
			s.offerBoth(actives, replicas, vb)
			continue
		}
		s.offerActive(actives, vb, homes[vb])
		s.offerReplicas(replicas, vb, homes[vb])
	}
	s.f.run(s.source, s.sink)
	order := p.randomOrder()
	active = s.chosenNodes(actives, order)
	// Sort the vbuckets by their active node. The next call deals out new replicas to the nodes in
	// turn, so each active node's replicas then end up spread over many nodes.
	slices.SortStableFunc(order, func(a, b int) int { return slices.Compare(active[a], active[b]) })
	return active, s.chosenNodes(replicas, order)
}

// most returns the largest number of replicas of one vbucket that may be placed in the given server
// group.
func (s *seats) most(group int) int { return min(s.size[group], max(1, s.replicas-(s.groups-2))) }

// offerBoth adds a vbucket to the [flow] network, and lets the solver choose its active's server
// group. Each of the vbucket's copies may go to any group, as either an active or a replica.
func (s *seats) offerBoth(actives, replicas *row, vb int) {
	here := s.vertex(1)
	s.f.connect(s.source, here, s.replicas+1, 0)
	for group := range s.groups {
		gateway, most := s.vertex(1), s.most(group)
		s.f.connect(here, gateway, 1, 0)
		if most > 1 {
			s.f.connect(here, gateway, most-1, seatSameGroup)
		}
		// The solver may give this vbucket any number of actives. So price a replica halfway
		// between keeping the old active and choosing a new one. A change of active then still
		// costs s.handover in total.
		s.offer(actives, vb, gateway, group, 1, func(node int) int64 {
			if node == s.was[vb] && node != nobody {
				return 0
			}
			return s.costOfCopy(vb, node) + s.handover
		})
		s.offer(replicas, vb, gateway, group, most, func(node int) int64 { return s.costOfCopy(vb, node) + s.handover/2 })
	}
}

func (s *seats) offerActive(r *row, vb, home int) {
	here := s.vertex(1)
	s.f.connect(s.source, here, 1, 0)
	s.offer(r, vb, here, home, 1, func(node int) int64 { return s.costOfSeat(vb, node) })
}

// costOfSeat returns the cost of making node the active of vb. Unlike [plan.costOfActive], it
// doesn't include the replicas that would have to be built.
func (s *seats) costOfSeat(vb, node int) int64 {
	cost := s.costOfCopy(vb, node)
	if node != s.was[vb] || node == nobody {
		cost += s.handover
	}
	if cost == s.handover && len(s.held[vb]) <= s.replicas {
		cost += seatBusy
	}
	return cost
}

func (s *seats) offerReplicas(r *row, vb, home int) {
	here := s.vertex(1)
	s.f.connect(s.source, here, s.replicas, 0)
	cost := func(node int) int64 { return s.costOfCopy(vb, node) }
	for group := range s.groups {
		if group == home {
			continue
		}
		most := s.most(group)
		if most == 1 {
			s.offer(r, vb, s.gateway(vb, here, group), group, 1, cost)
			continue
		}
		gateway := s.vertex(1)
		s.f.connect(here, gateway, 1, 0)
		s.f.connect(here, gateway, most-1, seatSameGroup)
		s.offer(r, vb, gateway, group, most, cost)
	}
}

// gateway returns a vertex of the [flow] network that lets at most one copy of vb into a server
// group. The caller connects the group's nodes to that vertex.
func (s *seats) gateway(vb, from, group int) int {
	for _, some := range [2][]int{s.held[vb], s.left[vb]} {
		for _, node := range some {
			if s.group[node] == group {
				gateway := s.vertex(1)
				s.f.connect(from, gateway, 1, 0)
				return gateway
			}
		}
	}
	// No node of the group has data of vb, so they all share a single edge: see [seats.offer]. That
	// edge already admits only one copy, so no extra vertex is needed.
	return from
}
