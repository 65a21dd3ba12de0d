package schedule

// Compactions returns the nodes to compact now. A node is due when none of its moves is in flight,
// and it has finished either [Limits.MovesPerCompaction] moves of actives or the last of its moves
// of actives. Until [Schedule.CompactionDone] is called, moves that have the node as their old or
// new active do not start. If you want compactions, call Compactions before each Next. If
// MovesPerCompaction is 0, it returns no nodes.
func (s *Schedule) Compactions() []string {
	if s.limits.MovesPerCompaction <= 0 {
		return nil
	}
	var due []string
	for number := range s.nodes {
		n := &s.nodes[number]
		begun := n.countdown < s.limits.group() && n.handovers == 0
		if n.moves > 0 || n.compacting || n.countdown > 0 && !begun {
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
