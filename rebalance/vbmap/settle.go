package vbmap

import "slices"

// A plan that was made in steps, first the actives and then the replicas, can often be made cheaper
// by placing its copies again with everything in view. This file does that.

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

// replan makes the plan a second time, now that the replica nodes are chosen and it is known which
// replicas can stay with which active. It returns false, and leaves the plan unchanged, if the
// result is no better.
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

// With groups, each vbucket's home group must be known: the server group of its active. Once the
// home groups are fixed, no node can be chosen for both the active and a replica, so a single flow
// can place all copies at the lowest cost.

// settleApart places everything from scratch, but keeps each active in its group. Its starting plan
// is a valid solution, so the result is never worse. It returns false if some replicas have to
// share the group of their active.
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

// take adopts the result of a flow as the plan. It returns false if actives are missing or uneven,
// which happens if no balanced map has all actives in the chosen groups.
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

// roomApart reports whether every replica can be in another group than its active.
func (p *plan) roomApart() bool {
	for _, size := range p.groupSums().size {
		if len(p.nodes)-size < p.replicas {
			return false
		}
	}
	return true
}

// openRounds is the number of rounds that may choose an active's group freely. In the second round,
// the group is fixed only for vbuckets whose first placement was invalid. In later rounds all
// groups are fixed, so that the search terminates.
const openRounds = 2

// placeApart is like settleApart, but also chooses the server group of each vbucket's active. A
// vbucket whose group is not fixed may end up with two actives or none; in that case its group is
// fixed, and all copies are placed again. It returns false if some replicas have to share the group
// of their active.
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

// homes returns the group of each vbucket's active. wrong lists the vbuckets that don't have
// exactly one active, or have a replica in the active's group. For these, homes chooses a group at
// the lowest cost, so that each group gets its share.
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

// costOfHome is the lowest cost of having a vbucket's active in a group, ignoring other vbuckets.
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

// seatApart returns, by vbucket, the nodes for the active and for the replicas.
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
	// New replicas of vbuckets with the same active go to different nodes.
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
		// The cost of changing an active is split into two halves: one for the old node, and one
		// for the new. Half a change is added to all costs, so that none is negative.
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

// gateway returns a vertex that lets only one copy of vb into group. If there is just one path into
// the group, no such vertex is needed, and it returns from.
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
