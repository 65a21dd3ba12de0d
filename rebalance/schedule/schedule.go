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

// Limits bound the number of concurrent operations. BackfillsPerNode and MovesPerNode have the same
// defaults as in ns_server, the cluster manager of Couchbase Server.
//
// A [Schedule] on its own keeps strictly to these defaults. But if you pass Limits to the rebalance
// package, it may exceed a default where that is cheap, as described for each field. It never
// exceeds a limit that you have set yourself.
type Limits struct {
	// BackfillsPerNode is the most backfills that a node takes part in at a time; 0 means 4.
	//
	// If you leave it at 0, the rebalance package runs up to 64 backfills at a time if the vbuckets
	// turn out to be small, or if the moves copy no data.
	BackfillsPerNode int
	// MovesPerNode is the most moves in flight that may have the same node as their old or new
	// active. The default is 64 for a [Schedule] on its own. It is 512 in the rebalance package,
	// where most moves in flight are only waiting for disks.
	MovesPerNode int
	// MovesPerCompaction is how many moves of actives a node may take part in before it has to be
	// compacted: see [Schedule.Compactions]. Such compactions are only needed if the nodes have
	// view indexes. 0 means that nodes are never compacted.
	MovesPerCompaction int
}

// These are the defaults of [Limits].
//
// compactionGroup only affects the order of the moves. If compaction is turned off, moves are still
// ranked as if MovesPerCompaction had this value.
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
	// links has one counter for each pair of a source and a destination node: the number of
	// backfills now running between the two. Each [group] knows the indexes of its own pairs.
	links []int
	// fresh lists the nodes that have regained capacity since the last call of Next, for example
	// because a backfill has ended. Only moves on these nodes can have become able to start.
	fresh []int
	// lost holds the waiting moves of vbuckets that have no active copy. These moves have no data
	// to copy, so they start first and ignore the limits.
	lost []Move
	// left is the number of moves that haven't started yet, including those in s.lost.
	left     int
	inFlight map[int]flight // by vbucket

	queue candidates
	round int
}

// node is the schedule's state for one node. It counts the node's moves and backfills, and has an
// index of the waiting moves that involve the node.
type node struct {
	// waiting counts the moves that have yet to start and will need this node for their backfill.
	waiting int
	// These fields count work in flight: the backfills that involve the node, the moves that have
	// it as their old or new active, and the moves that bring it a new active. Only the last count
	// includes the moves of vbuckets that had no active.
	backfills, moves, towards int
	// handovers counts the waiting moves that will transfer an active to or from this node.
	handovers int
	// countdown is how many more moves of an active to or from this node may start before the node
	// has to be compacted.
	countdown  int
	compacting bool
	// initial and remaining count the node's planned and unfinished moves, for [Schedule.Progress].
	// A move counts for both its old and its new active. So if it only changes replicas, it counts
	// twice for the same node.
	initial, remaining int
	// partners indexes the waiting moves that need this node for their backfill. The key is a
	// second node that they need, so that they can be skipped together while that node is busy.
	partners []partner
	// places maps a node number to the position of that node's entry in the partners slice. It is
	// only used while [New] builds the schedule.
	places map[int]int
	fresh  bool
}

// flight describes a move that is in progress. Normally flight.group is the index of a [group],
// which lists the move's nodes. If the vbucket had no active, flight.group is noGroup, and
// flight.to identifies the new active.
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

// free records that a node has spare capacity again, so that the next call of [Schedule.Next]
// checks whether the node's waiting moves can start.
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
