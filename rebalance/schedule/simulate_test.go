package schedule

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A simulator in which only backfills and the rest of a move take time. It measures how good the
// order of the moves is.

// event is the end of a backfill or a move.
type event struct {
	at       int
	vb       int
	backfill bool
}

type events []event

func (e events) Len() int           { return len(e) }
func (e events) Less(i, k int) bool { return e[i].at < e[k].at }
func (e events) Swap(i, k int)      { e[i], e[k] = e[k], e[i] }
func (e *events) Push(x any)        { *e = append(*e, x.(event)) }
func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

const (
	backfillTicks = 80
	switchTicks   = 20
)

// simulate returns how long the moves take.
func simulate(t *testing.T, moves []Move) (now int) {
	s, queue := New(moves, Limits{}), &events{}
	for {
		for _, move := range s.Next() {
			heap.Push(queue, event{at: now + backfillTicks, vb: move.VB, backfill: true})
			heap.Push(queue, event{at: now + backfillTicks + switchTicks, vb: move.VB})
		}
		if queue.Len() == 0 {
			require.True(t, s.Done())
			return now
		}
		e := heap.Pop(queue).(event)
		now = e.at
		if e.backfill {
			s.BackfillDone(e.vb)
		} else {
			s.MoveDone(e.vb)
		}
	}
}

// lowerBound is the time that the busiest node needs for its backfills alone.
func lowerBound(moves []Move) int {
	load := map[string]int{}
	busiest := 0
	for _, move := range moves {
		if slices.Equal(move.Old, move.New) {
			continue
		}
		for _, name := range backfillNodes(move) {
			load[name]++
			busiest = max(busiest, load[name])
		}
	}
	return (busiest+defaultBackfills-1)/defaultBackfills*backfillTicks + switchTicks
}

// shuffledMoves moves every vbucket from one random chain to another.
func shuffledMoves(vbuckets, nodes, copies int) []Move {
	rng := rand.New(rand.NewPCG(uint64(vbuckets), uint64(nodes)))
	names := make([]string, nodes)
	for i := range names {
		names[i] = fmt.Sprintf("n%d", i)
	}
	chain := func() []string {
		var members []string
		for len(members) < copies {
			name := names[rng.IntN(nodes)]
			for _, member := range members {
				if member == name {
					name = ""
				}
			}
			if name != "" {
				members = append(members, name)
			}
		}
		return members
	}
	moves := make([]Move, vbuckets)
	for vb := range moves {
		moves[vb] = Move{VB: vb, Old: chain(), New: chain()}
	}
	return moves
}

// addedNode moves a share of the vbuckets to a new node.
func addedNode(vbuckets, nodes int) []Move {
	var moves []Move
	for vb := range vbuckets / (nodes + 1) {
		from, other := fmt.Sprintf("n%d", vb%nodes), fmt.Sprintf("n%d", (vb+1+vb/nodes)%nodes)
		if from == other {
			other = fmt.Sprintf("n%d", (vb+1)%nodes)
		}
		moves = append(moves,
			Move{VB: 2 * vb, Old: []string{from, other}, New: []string{"new", other}},
			Move{VB: 2*vb + 1, Old: []string{from, other}, New: []string{from, "new"}})
	}
	return moves
}

// The order is good: no other could be much faster, because the busiest node is nearly always busy.
func TestMakespanIsNearTheLowerBound(t *testing.T) {
	for name, test := range map[string]struct {
		moves []Move
		most  float64 // × the lower bound
	}{
		"a node added to 3":      {addedNode(1024, 3), 1.1},
		"a node added to 10":     {addedNode(1024, 10), 1.1},
		"1024 over 4 nodes":      {shuffledMoves(1024, 4, 2), 1.1},
		"1024 over 20 nodes":     {shuffledMoves(1024, 20, 2), 1.1},
		"2048 over 50, 3 copies": {shuffledMoves(2048, 50, 3), 1.1},
	} {
		t.Run(name, func(t *testing.T) {
			bound := lowerBound(test.moves)
			require.Positive(t, bound)
			makespan := simulate(t, test.moves)
			t.Logf("makespan %d, lower bound %d: %.2f ×", makespan, bound, float64(makespan)/float64(bound))
			require.GreaterOrEqual(t, makespan, bound)
			require.LessOrEqual(t, float64(makespan), test.most*float64(bound))
		})
	}
}
