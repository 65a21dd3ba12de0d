package schedule

import (
	"slices"
	"strconv"
)

// group is a set of waiting moves that differ only in their vbucket: they have the same old and new
// active and the same backfill nodes, and so the same score except for the tie-break.
type group struct {
	// vbuckets is ascending; the highest starts first.
	vbuckets []int
	// moves holds the move for each element of vbuckets, in the same order.
	moves []Move
	// backfill lists, without duplicates, the nodes that take part in the backfill of such a move:
	// the old active, the new active, and every new replica that had no copy. The old active comes
	// first.
	from, to int
	// backfill has the nodes that take part in the backfill, each once: from, to, and every new
	// replica that had no copy.
	backfill []int
	// links has an index into Schedule.links for each connection that the backfill uses. There is
	// one from the old active to each node that gets a new copy.
	links []int
	// seen is the last round in which the group was scored.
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

// plan groups the moves, which are ascending by vbucket, and counts the work of each node.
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

// partner is an entry in a node's index of waiting moves. It lists the groups of moves whose
// backfills need both that node and one particular other node. Most nodes are at their limit of
// backfills most of the time, so a single check of the other node usually rules out the whole list.
type partner struct {
	// number identifies the other node that these groups need. It is the constant nobody for groups
	// whose backfill needs only one node.
	number int32
	groups []member
}

// member refers to a [group] of moves from the list in a [partner]. It repeats some of the group's
// nodes, so that most blocked groups can be skipped without loading the group from memory.
type member struct {
	group int32
	// others are the nodes that the group's backfill needs apart from the two that the [partner]
	// entry stands for. Unused elements are the constant nobody. Three elements are enough for
	// chains of up to four members.
	others [3]int32
}

const nobody = -1

// introduce adds the group s.groups[index] to the index of each node that takes part in its
// backfill. Each node files the group under one of the other nodes: see [partner]. The new active
// and the new replicas file it under the old active. The old active files it under the next node in
// g.backfill, if there is one.
func (s *Schedule) introduce(index int) {
	g := &s.groups[index]
	for i, number := range g.backfill {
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

// groupKey identifies a group. The order of new replicas does not matter.
type groupKey struct {
	from, to int
	added    [4]int32
	// more lists, as text, the nodes with new copies that don't fit into the array added. It is
	// empty unless a move builds more than four copies.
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

// count adds one move of the group to its nodes' counts.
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
