package schedule

import "slices"

// Next returns all moves that may start now, in the order in which to start them, and counts them
// as started. Moves of vbuckets without an active come first and ignore the limits, because they
// have no data to copy.
//
// Next repeatedly starts the highest-scoring move that the limits allow. Two facts save it from
// scoring every move each time.
//
// First, a move that was blocked at the end of the last call stays blocked unless one of its nodes
// has been freed since. So Next only considers the moves of those nodes.
//
// Second, starting a move never raises the score of another move. The nodes of the started move
// have fewer waiting moves afterwards, and more backfills, connections and moves in flight. Another
// move may gain because its node is now closer to a compaction, but that node then also has more
// backfills, which cost more than the gain. So Next only has to recompute the score of the first
// move in the queue: if that score is unchanged, it is still the highest.
func (s *Schedule) Next() []Move { return s.NextFew(s.left) }

// NextFew is like [Schedule.Next], but starts no more moves than the argument most. It starts the
// moves that Next would start first. Moves of vbuckets without an active are always started, and do
// not count towards that number.
func (s *Schedule) NextFew(most int) []Move {
	started := s.startLost()
	most += len(started)
	s.round++
	s.queue = s.queue[:0]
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

// collect queues those of a node's groups that can start a move, and drops groups that have no
// moves left.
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

// candidate is a [group] of moves together with its score, which decides how soon the group's next
// move starts. The fields up to vb are the components of the score, in order of importance. A
// larger value starts sooner.
type candidate struct {
	// bottleneck favours the moves of the node that has the most work left. It is the largest
	// number of waiting moves at any node that takes part in this move's backfill.
	bottleneck int
	// connections favours moves whose connections are less busy. It counts the backfills in flight
	// between the move's old active and the nodes that get new copies, and is the negative of that
	// count.
	connections int
	// spread favours moves that change the active, and among these, moves to nodes that are
	// currently receiving few actives.
	spread int
	// idle favours moves whose nodes are less busy. It adds up the backfills in flight on those
	// nodes, and is the negative of that sum.
	idle int
	// compaction favours changes of actives between nodes that have few such changes left before
	// their next compaction is due.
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

// order builds the heap after appending.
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
