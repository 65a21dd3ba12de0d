package schedule

import (
	"slices"
	"strconv"
)

// group is a set of waiting moves that differ only in their vbucket: they have the same old and new
// active and the same backfill nodes, and so the same score except for the tie-break.
type group struct {
	// vbuckets lists the vbuckets whose moves are still waiting, in ascending order. Moves are
	// started from the end of the list.
	vbuckets []int
	// moves[i] is the move of vbuckets[i].
	moves []Move
	// from is the number of the node that is the old active, and to is that of the new active.
	from, to int
	// backfill lists the nodes that take part in the backfill, without duplicates. The old active
	// comes first. It is followed by the new active, and by each node that gets a new replica.
	backfill []int
	// links identifies the connections over which the backfill copies data, one from the old active
	// to each node that gets a new copy. Each element is an index into Schedule.links.
	links []int
	// seen is the value that Schedule.round had when the group was last queued. It keeps one call
	// of [Schedule.Next] from queueing the group twice.
	seen int
}

// changesActive reports whether the active changes.
func (g *group) changesActive() bool { return g.from != g.to }

// ends returns the nodes at the two ends of the group's moves: the old and the new active. It
// returns only one node if the active doesn't change.
func (g *group) ends() []int {
	if g.changesActive() {
		return []int{g.from, g.to}
	}
	return []int{g.from}
}

// plan sorts the moves into groups of similar moves (see [group]), and counts how many moves each
// node takes part in. The moves must be sorted by vbucket.
func (s *Schedule) plan(moves []Move) {
	defer func() {
		for number := range s.nodes {
			s.nodes[number].places = nil
		}
	}()
	byKey := make(map[groupKey]int, len(moves))
	byPair := make(map[uint64]int, len(moves))
	for _, move := range moves {
		if active(move.Old) == "" {
			s.number(active(move.New))
			s.lost = append(s.lost, move)
			continue
		}
		g := group{from: s.number(active(move.Old)), to: s.number(active(move.New))}
		g.backfill = g.ends()
		var added []int
		for _, name := range move.New {
			if name == "" || slices.Contains(move.Old, name) {
				continue
			}
			number := s.number(name)
			added = append(added, number)
			if !slices.Contains(g.backfill, number) {
				g.backfill = append(g.backfill, number)
			}
		}
		key := g.key(added)
		index, ok := byKey[key]
		if !ok {
			index = len(s.groups)
			byKey[key] = index
			for _, number := range added {
				g.links = append(g.links, s.link(byPair, g.from, number))
			}
			s.groups = append(s.groups, g)
			s.introduce(index)
		}
		s.groups[index].vbuckets = append(s.groups[index].vbuckets, move.VB)
		s.groups[index].moves = append(s.groups[index].moves, move)
		s.count(&s.groups[index])
	}
}

// partner is one entry in a node's index of waiting moves. The index is keyed by a second node that
// the moves need for their backfill. For example, node A's entry for node B lists groups of moves
// that need both A and B.
//
// This makes it cheap to skip blocked moves. Most nodes are at their backfill limit most of the
// time, and if B is, none of the moves in that entry can start.
type partner struct {
	// number is the entry's key: the number of the second node that these moves need. It is -1 (the
	// constant nobody) if they need no second node.
	number int32
	groups []member
}

// member is an element of [partner].groups, and identifies one [group] of moves. It repeats some of
// the group's node numbers, so that [Schedule.collect] can check for busy nodes without loading the
// group from memory.
type member struct {
	group int32
	// others lists the group's backfill nodes, except for the node that owns the index and
	// [partner].number. Unused elements are -1 (the constant nobody). Three elements are enough for
	// chains of up to four nodes.
	others [3]int32
}

const nobody = -1

// introduce registers a new [group] of moves with every node that takes part in its backfill. This
// lets [Schedule.collect] find the moves when one of those nodes has capacity again.
func (s *Schedule) introduce(index int) {
	g := &s.groups[index]
	for i, number := range g.backfill {
		// Each node indexes the moves by the old active. The old active itself indexes them by the
		// next node in g.backfill.
		other := g.from
		if i == 0 {
			other = nobody
			if len(g.backfill) > 1 {
				other = g.backfill[1]
			}
		}
		m := member{group: int32(index), others: [3]int32{nobody, nobody, nobody}}
		more := m.others[:0]
		for _, third := range g.backfill {
			if third != number && third != other && len(more) < cap(more) {
				more = append(more, int32(third))
			}
		}
		p := s.partner(number, other)
		p.groups = append(p.groups, m)
	}
}

func (s *Schedule) partner(number, other int) *partner {
	n := &s.nodes[number]
	place, ok := n.places[other]
	if !ok {
		place = len(n.partners)
		n.places[other] = place
		n.partners = append(n.partners, partner{number: int32(other)})
	}
	return &n.partners[place]
}

// groupKey is the map key for finding the [group] that a move belongs to. It consists of the old
// active, the new active, and the nodes that get new copies. The latter are sorted, so that their
// order in the chain doesn't matter.
type groupKey struct {
	from, to int
	added    [4]int32
	// more holds any nodes that don't fit into the field groupKey.added. It is a string rather than
	// a slice, so that the struct can be a map key.
	more string
}

func (g *group) key(added []int) groupKey {
	key := groupKey{from: g.from, to: g.to, added: [4]int32{nobody, nobody, nobody, nobody}}
	sorted := slices.Clone(added)
	slices.Sort(sorted)
	for i, number := range sorted {
		if i < len(key.added) {
			key.added[i] = int32(number)
		} else {
			key.more += strconv.Itoa(number) + ","
		}
	}
	return key
}

// count updates the nodes' counters after a move has been added to the group.
func (s *Schedule) count(g *group) {
	for _, number := range g.backfill {
		s.nodes[number].waiting++
	}
	for _, number := range []int{g.from, g.to} {
		n := &s.nodes[number]
		n.initial++
		n.remaining++
		if g.changesActive() {
			n.handovers++
		}
	}
}

func (s *Schedule) number(name string) int {
	number, ok := s.numbers[name]
	if !ok {
		number = len(s.names)
		s.numbers[name] = number
		s.names = append(s.names, name)
		s.nodes = append(s.nodes, node{places: map[int]int{}})
		s.full = append(s.full, false)
	}
	return number
}

func (s *Schedule) link(byPair map[uint64]int, from, to int) int {
	pair := uint64(from)<<32 | uint64(to)
	link, ok := byPair[pair]
	if !ok {
		link = len(s.links)
		byPair[pair] = link
		s.links = append(s.links, 0)
	}
	return link
}
