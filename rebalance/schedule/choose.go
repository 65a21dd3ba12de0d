package schedule

import "slices"

// Next returns all moves that may start now, in the order in which to start them. From then on, the
// schedule treats them as in flight.
//
// Moves of vbuckets without an active come first and ignore the limits, because they have no data
// to copy. Among the other moves, Next prefers those on the nodes with the most work left.
func (s *Schedule) Next() []Move { return s.NextFew(s.left) }

// NextFew is like [Schedule.Next], but limits how many moves are started. It picks the moves that
// Next would return first. Moves of vbuckets without an active are exempt: they all start, and
// don't count towards the limit.
func (s *Schedule) NextFew(most int) []Move {
	started := s.startLost()
	most += len(started)
	s.round++
	s.queue = s.queue[:0]
	// Only consider the nodes that have regained capacity since the last call. All other moves were
	// blocked then, and still are.
	for _, number := range s.fresh {
		s.nodes[number].fresh = false
		if !s.full[number] {
			s.collect(number)
		}
	}
	s.fresh = s.fresh[:0]
	s.queue.order()
	for len(s.queue) > 0 {
		if len(started) >= most {
			s.freeAll()
			break
		}
		top := s.queue[0]
		g := &s.groups[top.group]
		if !s.canStart(g) {
			s.queue.pop()
			continue
		}
		// Only the best move needs a new score, because starting a move never improves the overall
		// score of another. Scores are compared field by field, and any gain in
		// candidate.compaction comes with a loss in the earlier field candidate.idle.
		score := s.score(top.group)
		if score != top {
			s.queue.replace(score)
			continue
		}
		started = append(started, s.start(top.group))
		if len(g.vbuckets) == 0 {
			s.queue.pop()
		}
	}
	return started
}

func (s *Schedule) startLost() []Move {
	started := s.lost
	s.lost = nil
	for _, move := range started {
		to := s.numbers[active(move.New)]
		s.nodes[to].towards++
		s.inFlight[move.VB] = flight{group: noGroup, to: to}
	}
	s.left -= len(started)
	return started
}

// collect goes through the groups of waiting moves that involve the given node. If the limits allow
// one of a group's moves to start, it scores the group and adds it to s.queue. It also removes
// empty groups from the node's index.
func (s *Schedule) collect(number int) {
	n, emptied := &s.nodes[number], false
	for i := range n.partners {
		p := &n.partners[i]
		if p.number != nobody && s.full[p.number] {
			continue
		}
		for k := 0; k < len(p.groups); k++ {
			m := &p.groups[k]
			if s.anyFull(&m.others) {
				continue
			}
			g := &s.groups[m.group]
			if len(g.vbuckets) == 0 {
				last := len(p.groups) - 1
				p.groups[k] = p.groups[last]
				p.groups = p.groups[:last]
				k--
				emptied = emptied || last == 0
				continue
			}
			if g.seen != s.round && s.canStart(g) {
				g.seen = s.round
				s.queue = append(s.queue, s.score(int(m.group)))
			}
		}
	}
	if emptied {
		n.partners = slices.DeleteFunc(n.partners, func(p partner) bool { return len(p.groups) == 0 })
	}
}

func (s *Schedule) anyFull(nodes *[3]int32) bool {
	for _, number := range nodes {
		if number != nobody && s.full[number] {
			return true
		}
	}
	return false
}

// canStart reports whether the limits allow a move of the group to start.
func (s *Schedule) canStart(g *group) bool {
	for _, number := range g.backfill {
		if s.full[number] {
			return false
		}
	}
	return s.mayMove(g.from) && s.mayMove(g.to)
}

// mayMove reports whether the limits let one more move start that has the given node as its old or
// new active. They don't if the node has reached MovesPerNode, is being compacted, or must be
// compacted first.
func (s *Schedule) mayMove(number int) bool {
	n := &s.nodes[number]
	return n.moves < s.limits.MovesPerNode && !n.compacting && (s.limits.MovesPerCompaction <= 0 || n.countdown > 0)
}

// start starts the move of the highest-numbered vbucket in the group at index.
func (s *Schedule) start(index int) Move {
	g := &s.groups[index]
	last := len(g.vbuckets) - 1
	move := g.moves[last]
	g.vbuckets, g.moves = g.vbuckets[:last], g.moves[:last]
	s.left--
	s.inFlight[move.VB] = flight{group: index, backfilling: true}
	for _, number := range g.backfill {
		s.nodes[number].waiting--
		s.nodes[number].backfills++
		s.full[number] = s.nodes[number].backfills >= s.limits.BackfillsPerNode
	}
	for _, link := range g.links {
		s.links[link]++
	}
	for _, number := range g.ends() {
		n := &s.nodes[number]
		n.moves++
		if g.changesActive() {
			n.handovers--
			n.countdown--
		}
	}
	if g.changesActive() {
		s.nodes[g.to].towards++
	}
	return move
}

// candidate is an entry in the priority queue from which the next move is picked. It stands for a
// [group] of similar moves, and holds their score. The score consists of the fields up to vb, which
// are compared in order. The higher score starts first.
type candidate struct {
	// bottleneck favours moves that involve the busiest nodes. It is the largest number of waiting
	// moves on any node that takes part in this move's backfill.
	bottleneck int
	// connections favours moves over idle replication connections. Each backfill that is already
	// running on one of this move's connections lowers the score by 1.
	connections int
	// spread favours moves that change the active, and among these, moves to nodes that are
	// currently receiving few actives.
	spread int
	// idle favours moves between idle nodes. Each of this move's source and destination nodes
	// lowers the score by the number of backfills that it is already running.
	idle int
	// compaction favours moves whose old and new active are nearly due for compaction: see
	// [Limits].MovesPerCompaction. It is 0 if the active doesn't change.
	compaction int
	// vb breaks ties.
	vb    int
	group int
}

func (s *Schedule) score(index int) candidate {
	g := &s.groups[index]
	c := candidate{group: index, vb: g.vbuckets[len(g.vbuckets)-1]}
	for _, number := range g.backfill {
		c.bottleneck = max(c.bottleneck, s.nodes[number].waiting)
		c.idle -= s.nodes[number].backfills
	}
	for _, link := range g.links {
		c.connections -= s.links[link]
	}
	if g.changesActive() {
		c.spread = 1000 - s.nodes[g.to].towards
		c.compaction = 1000 - s.nodes[g.to].countdown - s.nodes[g.from].countdown
	}
	return c
}

// less compares scores.
func (c *candidate) less(other *candidate) bool {
	switch {
	case c.bottleneck != other.bottleneck:
		return c.bottleneck < other.bottleneck
	case c.connections != other.connections:
		return c.connections < other.connections
	case c.spread != other.spread:
		return c.spread < other.spread
	case c.idle != other.idle:
		return c.idle < other.idle
	case c.compaction != other.compaction:
		return c.compaction < other.compaction
	default:
		return c.vb < other.vb
	}
}

// candidates is a heap, highest score first.
type candidates []candidate

// order turns the unsorted slice into a heap.
func (q candidates) order() {
	for i := len(q)/2 - 1; i >= 0; i-- {
		q.sink(i)
	}
}

// replace replaces the first candidate.
func (q candidates) replace(c candidate) {
	q[0] = c
	q.sink(0)
}

// pop removes the first candidate.
func (q *candidates) pop() {
	last := len(*q) - 1
	(*q)[0] = (*q)[last]
	*q = (*q)[:last]
	q.sink(0)
}

func (q candidates) sink(i int) {
	for {
		child := 2*i + 1
		if child >= len(q) {
			return
		}
		if child+1 < len(q) && q[child].less(&q[child+1]) {
			child++
		}
		if !q[i].less(&q[child]) {
			return
		}
		q[i], q[child] = q[child], q[i]
		i = child
	}
}
