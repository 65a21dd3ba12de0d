package vbmap

import "slices"

// If the actives are placed first and the replicas afterwards, the actives are chosen without
// knowing where the replicas will go. Such a plan can often be made cheaper by placing its copies a
// second time, using what the first pass has decided. This file does that.

// settle makes the plan cheaper where it can.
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

// replan runs the steps of the plan a second time. The first pass has chosen the nodes to which
// each node replicates. So this time, when an active is placed, it is known which existing copies
// could stay as its replicas. If the result is no better, replan returns false and leaves the plan
// unchanged.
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

// A vbucket's home group is the server group of its active. If the home groups are fixed in
// advance, and replicas only go to other groups, no node can be chosen for both the active and a
// replica of the same vbucket. A single flow can then place all copies at the lowest cost.

// settleApart places all copies again with a single flow, but keeps each active in the server group
// where the plan has it now. The existing placement is among those that the flow can choose, so the
// result is never worse. settleApart returns false if some replicas can't avoid the group of their
// active.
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

// take stores in the plan the actives and replicas that [plan.seatApart] has returned. If a vbucket
// doesn't have exactly one active, or a node doesn't have its share of the actives, it returns
// false and changes nothing. That happens if the server groups that were chosen for the actives
// allow no balanced map.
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

// openRounds is the number of rounds in which [plan.placeApart] lets the flow choose the server
// groups of actives. In the first round, the flow chooses for all vbuckets. In the second, it
// chooses for all except those whose first placement was invalid. After that, the group of every
// active is fixed in advance, so that the search terminates.
const openRounds = 2

// placeApart places all copies with a single flow, like [plan.settleApart], but lets the flow
// choose the server group of each vbucket's active too. With that freedom, the flow may give a
// vbucket two actives or none. placeApart then picks the group for that vbucket's active itself,
// and runs the flow again.
//
// It returns false if some replicas can't avoid the group of their active, or if the actives can't
// be balanced.
func (p *plan) placeApart() bool {
	if !p.roomApart() {
		return false
	}
	open := make([]int, p.params.VBuckets)
	for vb := range open {
		open[vb] = nobody
	}
	for round := 1; ; round++ {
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

// homes takes the result of [plan.seatApart], and returns the server group of each vbucket's
// active.
//
// The result wrong lists the vbuckets whose placement is invalid, because they don't have exactly
// one active, or have a replica in the active's group. For those vbuckets, homes chooses the groups
// itself. It makes the cheapest choice that gives each group its share of the actives.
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

// costOfHome returns the lowest cost, in copies to build and changes of the active, of having vb's
// active in the server group home and its replicas in other groups. It ignores that other vbuckets
// compete for the same nodes.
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

// seatApart places all copies with a single flow that keeps the copies of a vbucket in different
// server groups. It returns the nodes that it has chosen for each vbucket's active and replicas.
//
// homes[vb] is the group in which the active must be, or the constant nobody if any group will do.
// In the second case, the vbucket may get several actives or none.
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
	// chosenNodes gives different nodes to consecutive vbuckets. So sort the vbuckets by active, to
	// spread the new replicas of each node's actives over many nodes.
	slices.SortStableFunc(order, func(a, b int) int { return slices.Compare(active[a], active[b]) })
	return active, s.chosenNodes(replicas, order)
}

// most is the maximum number of replicas of a vbucket in one group.
func (s *seats) most(group int) int { return min(s.size[group], max(1, s.replicas-(s.groups-2))) }

// offerBoth adds edges for a vbucket whose active may be in any group.
func (s *seats) offerBoth(actives, replicas *row, vb int) {
	here := s.vertex(1)
	s.f.connect(s.source, here, s.replicas+1, 0)
	for group := range s.groups {
		gateway, most := s.vertex(1), s.most(group)
		s.f.connect(here, gateway, 1, 0)
		if most > 1 {
			s.f.connect(here, gateway, most-1, seatSameGroup)
		}
		// The flow doesn't ensure that the vbucket gets exactly one active, so the cost of changing
		// the active is split. The old active earns half of it by staying active, and any other
		// node pays half of it for becoming active. Costs must not be negative, so another half is
		// added to every copy, including the replicas.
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

// costOfSeat returns the cost of making node the active of vb, excluding the cost of the replicas.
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

// gateway returns a vertex that lets only one copy of vb pass from the vertex from into a server
// group. If no node of the group has data of vb, the only way in is a single edge to the group's
// hub, which carries one copy anyway. gateway then adds no vertex, and returns the argument from.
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
	return from
}
