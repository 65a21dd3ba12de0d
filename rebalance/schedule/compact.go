package schedule

// Compactions returns the nodes to compact now. Only moves that change an active count towards a
// compaction: a node is due when it has finished [Limits.MovesPerCompaction] such moves, or its
// last such move, and has no moves in flight. Until [Schedule.CompactionDone] is called, moves that
// have the node as their old or new active do not start. If you want compactions, call Compactions
// before each Next. If MovesPerCompaction is 0, it returns no nodes.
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

// CompactionDone reports that a node named by [Schedule.Compactions] has been compacted.
func (s *Schedule) CompactionDone(name string) {
	number, ok := s.numbers[name]
	if !ok || !s.nodes[number].compacting {
		panic("schedule: node " + name + " is not being compacted")
	}
	s.nodes[number].compacting = false
	s.free(number)
}
