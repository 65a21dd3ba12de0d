package schedule

// Compactions returns the nodes that the caller should compact now. If you want compactions, call
// it before each [Schedule.Next]. If [Limits.MovesPerCompaction] is 0, it returns no nodes.
//
// The schedule counts the moves that transfer an active to or from each node. A node is due for a
// compaction after every MovesPerCompaction such moves, and again after its last one. Compactions
// returns the node once it has no moves in flight.
//
// Call [Schedule.CompactionDone] when the node has been compacted. Until then, no move starts that
// has the node as its old or new active.
func (s *Schedule) Compactions() []string {
	if s.limits.MovesPerCompaction <= 0 {
		return nil
	}
	var due []string
	for number := range s.nodes {
		n := &s.nodes[number]
		begun := n.countdown < s.limits.group() && n.handovers == 0
		if n.moves > 0 || n.compacting || (n.countdown > 0 && !begun) {
			continue
		}
		n.compacting = true
		n.countdown = s.limits.group()
		due = append(due, s.names[number])
	}
	return due
}

// CompactionDone tells the schedule that a node named by [Schedule.Compactions] has been compacted.
// It panics if the node was not being compacted.
func (s *Schedule) CompactionDone(name string) {
	number, ok := s.numbers[name]
	if !ok || !s.nodes[number].compacting {
		panic("schedule: node " + name + " is not being compacted")
	}
	s.nodes[number].compacting = false
	s.free(number)
}
