package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Move moves a vbucket from its old chain to its new one. Position 0 is the active, the others are
// replicas; an empty name means no node.
type Move struct {
	VB       int
	Old, New []string
}

// Limits bound the number of concurrent operations. The zero value has the same defaults as
// ns_server, the cluster manager of Couchbase Server.
//
// A [Schedule] applies these defaults as they are. A rebalance of package rebalance goes beyond
// them where that is cheap, but only for the fields that you leave at 0. It never exceeds a limit
// that you have set.
type Limits struct {
	// BackfillsPerNode bounds the backfills that involve one node; 0 means 4.
	//
	// If it is 0, a rebalance of package rebalance may exceed that default in two cases. If the
	// vbuckets turn out to be nearly empty, it runs up to 32 backfills at a time. If the moves only
	// reorder chains, and so copy no data, it runs up to 6 of them on each node.
	BackfillsPerNode int
	// MovesPerNode bounds the moves in flight that have one node as their old or new active; 0
	// means 64.
	//
	// If it is 0, a rebalance of package rebalance raises the limit to 512, because most moves in
	// flight are only waiting for disks. If BackfillsPerNode is 0 too, such a rebalance rebuilds
	// the replicas of nearly empty vbuckets in batches, of up to 512 vbuckets per node.
	MovesPerNode int
	// MovesPerCompaction is how many moves of actives a node may take part in before it has to be
	// compacted: see [Schedule.Compactions]. Such compactions are only needed if the nodes have
	// view indexes. 0 means that nodes are never compacted.
	MovesPerCompaction int
}

// These are the defaults of [Limits].
//
// If MovesPerCompaction is 0, no node is compacted. But a move's score depends on how many moves
// its nodes have left before their next compaction, so the nodes still count down. They then start
// from compactionGroup.
const (
	defaultBackfills = 4
	defaultMoves     = 64
	compactionGroup  = 64
)

// ErrMoves means that the moves cannot be scheduled. The error that wraps it says why.
var ErrMoves = errors.New("schedule: unusable moves")

// Check validates moves before they are passed to [New]. Each move needs a new active, and a
// vbucket number that is not negative and occurs in no other move. Errors wrap [ErrMoves].
func Check(moves []Move) error {
	seen := make(map[int]bool, len(moves))
	for _, move := range moves {
		switch {
		case move.VB < 0:
			return fmt.Errorf("%w: vb %d", ErrMoves, move.VB)
		case seen[move.VB]:
			return fmt.Errorf("%w: vb %d twice", ErrMoves, move.VB)
		case active(move.New) == "":
			return fmt.Errorf("%w: vb %d has no new active", ErrMoves, move.VB)
		}
		seen[move.VB] = true
	}
	return nil
}

// Schedule tracks which moves are waiting and which are in flight, and decides which ones start
// next. It is not safe for concurrent use.
type Schedule struct {
	limits Limits
	// names and nodes are indexed by node number; numbers maps names to numbers.
	names   []string
	nodes   []node
	numbers map[string]int
	groups  []group
	// full records, by node, whether the node has reached its backfill limit.
	full []bool
	// links counts the backfills in flight between each pair of nodes, indexed by the
	// pair's number.
	links []int
	// fresh are the nodes that have been freed since the last call of Next.
	fresh []int
	// lost are the moves of vbuckets without an active. They start first and ignore the limits.
	lost []Move
	// left is the number of waiting moves, including lost.
	left     int
	inFlight map[int]flight // by vbucket

	queue candidates
	round int
}

// node holds the schedule's counters for one node, and its index of the waiting moves that need the
// node.
type node struct {
	// waiting is the number of moves that haven't started yet, and whose backfill will involve this
	// node.
	waiting int
	// backfills and moves count the node's backfills and moves in flight. towards counts the moves
	// in flight that make the node an active, including those of lost vbuckets.
	backfills, moves, towards int
	// handovers counts the moves that haven't started yet, and that move a vbucket's active to or
	// from this node.
	handovers int
	// countdown is how many more moves of an active to or from this node may start before the node
	// has to be compacted.
	countdown  int
	compacting bool
	// initial is the number of planned moves that have this node as their old or new active, and
	// remaining is how many of those haven't finished. A move counts twice if the node is both.
	// [Schedule.Progress] uses these numbers.
	initial, remaining int
	// partners lists the groups of waiting moves whose backfill involves this node. Each group is
	// filed under one of the other nodes that its backfill needs: see [partner].
	partners []partner
	// places finds an entry of the slice partners: it maps the number of that entry's node to the
	// entry's index. It is only used while [New] builds the schedule.
	places map[int]int
	fresh  bool
}

// flight is a move in flight. Moves of lost vbuckets have no group, only a new active.
type flight struct {
	group, to   int
	backfilling bool
}

const noGroup = -1

// New plans the moves; it drops those whose old and new chains are equal. It panics if [Check]
// rejects the moves. A plan made from two valid maps always passes.
func New(moves []Move, limits Limits) *Schedule {
	if err := Check(moves); err != nil {
		panic(err)
	}
	s := &Schedule{limits: limits.withDefaults(), numbers: map[string]int{}, inFlight: map[int]flight{}}
	moves = slices.DeleteFunc(slices.Clone(moves), func(m Move) bool { return slices.Equal(m.Old, m.New) })
	slices.SortFunc(moves, func(a, b Move) int { return cmp.Compare(a.VB, b.VB) })
	for i, m := range moves {
		moves[i].Old, moves[i].New = slices.Clone(m.Old), slices.Clone(m.New)
	}
	s.left = len(moves)
	s.plan(moves)
	for number := range s.nodes {
		s.nodes[number].countdown = s.limits.group()
		s.free(number)
	}
	return s
}

func (l Limits) withDefaults() Limits {
	l.BackfillsPerNode = cmp.Or(max(0, l.BackfillsPerNode), defaultBackfills)
	l.MovesPerNode = cmp.Or(max(0, l.MovesPerNode), defaultMoves)
	return l
}

func (l Limits) group() int { return cmp.Or(max(0, l.MovesPerCompaction), compactionGroup) }

// Done reports whether nothing is waiting, in flight, or being compacted.
func (s *Schedule) Done() bool {
	return s.Remaining() == 0 && !slices.ContainsFunc(s.nodes, func(n node) bool { return n.compacting })
}

// Remaining is the number of unfinished moves, including those in flight.
func (s *Schedule) Remaining() int { return s.left + len(s.inFlight) }

// Progress returns the completed fraction of each node's moves, from 0 to 1. A move counts once for
// its old active and once for its new active, so nodes that only get replicas are not in the
// result. The fractions never decrease.
func (s *Schedule) Progress() map[string]float64 {
	progress := make(map[string]float64, len(s.nodes))
	for number, n := range s.nodes {
		if n.initial > 0 {
			progress[s.names[number]] = 1 - float64(n.remaining)/float64(n.initial)
		}
	}
	return progress
}

// BackfillDone tells the schedule that the move of vb has copied its data. The move then no longer
// counts towards [Limits.BackfillsPerNode], so other moves may be able to start. A second call
// changes nothing. It panics if the move is not in flight.
func (s *Schedule) BackfillDone(vb int) {
	move := s.flying(vb)
	if !move.backfilling {
		return
	}
	move.backfilling = false
	s.inFlight[vb] = move
	g := &s.groups[move.group]
	for _, number := range g.backfill {
		s.nodes[number].backfills--
		s.full[number] = s.nodes[number].backfills >= s.limits.BackfillsPerNode
		s.free(number)
	}
	for _, link := range g.links {
		s.links[link]--
	}
}

// MoveDone tells the schedule that the move of vb is finished. It implies [Schedule.BackfillDone].
// It panics if the move is not in flight.
func (s *Schedule) MoveDone(vb int) {
	s.BackfillDone(vb)
	move := s.flying(vb)
	delete(s.inFlight, vb)
	if move.group == noGroup {
		s.nodes[move.to].towards--
		return
	}
	g := &s.groups[move.group]
	for _, number := range g.ends() {
		n := &s.nodes[number]
		if n.moves == s.limits.MovesPerNode {
			s.free(number)
		}
		n.moves--
	}
	s.nodes[g.from].remaining--
	s.nodes[g.to].remaining--
	if g.changesActive() {
		s.nodes[g.to].towards--
	}
}

func (s *Schedule) flying(vb int) flight {
	move, ok := s.inFlight[vb]
	if !ok {
		panic(fmt.Sprintf("schedule: vb %d is not in flight", vb))
	}
	return move
}

// free records that a node has spare capacity again, so that the next round reconsiders its moves.
func (s *Schedule) free(number int) {
	if n := &s.nodes[number]; !n.fresh {
		n.fresh = true
		s.fresh = append(s.fresh, number)
	}
}

// freeAll makes the next call of [Schedule.Next] reconsider the waiting moves of all nodes, and not
// just of those that have got spare capacity since the last call.
func (s *Schedule) freeAll() {
	for number := range s.nodes {
		s.free(number)
	}
}

// active is the first member of a chain; "" if there is none.
func active(chain []string) string {
	if len(chain) == 0 {
		return ""
	}
	return chain[0]
}
