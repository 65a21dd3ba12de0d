package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// randomMoves draws a plan: chains of up to 4 members over up to 8 nodes, some without an active.
func randomMoves(t *rapid.T) []Move {
	nodes := rapid.IntRange(1, 8).Draw(t, "nodes")
	copies := rapid.IntRange(1, min(4, nodes)).Draw(t, "copies")
	vbuckets := rapid.IntRange(0, 40).Draw(t, "vbuckets")
	rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	chain := func() []string {
		members := make([]string, copies)
		for i, n := range rng.Perm(nodes)[:copies] {
			members[i] = string(rune('A' + n))
		}
		return members
	}
	moves := make([]Move, vbuckets)
	for vb := range moves {
		moves[vb] = Move{VB: vb, Old: chain(), New: chain()}
		switch rng.IntN(10) {
		case 0:
			moves[vb].Old = make([]string, copies)
		case 1:
			moves[vb].New[copies-1] = ""
			onceFirst(moves[vb].New, "A")
		case 2:
			moves[vb].New = slices.Clone(moves[vb].Old) // nothing changes
		case 3, 4: // replicas only
			onceFirst(moves[vb].Old, "A")
			onceFirst(moves[vb].New, "A")
		}
	}
	return moves
}

// onceFirst puts a node at the head of a chain, and nowhere else: a node has one copy.
func onceFirst(chain []string, node string) {
	for i, name := range chain {
		if name == node {
			chain[i] = ""
		}
	}
	chain[0] = node
}

func randomLimits(t *rapid.T) Limits {
	return Limits{
		BackfillsPerNode:   rapid.IntRange(0, 5).Draw(t, "backfills"),
		MovesPerNode:       rapid.IntRange(0, 5).Draw(t, "moves"),
		MovesPerCompaction: rapid.SampledFrom([]int{0, 0, 1, 3}).Draw(t, "compaction"),
	}
}

// The schedule starts the same moves in the same order as a direct implementation of the rule,
// whatever happens in between: backfills, moves and compactions end, moves are cancelled, and
// limits change.
func TestScheduleMatchesTheReferenceImplementation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		moves, limits := randomMoves(t), randomLimits(t)
		s, rule := New(rapid.Permutation(moves).Draw(t, "order"), limits), newRule(moves, limits)
		unwanted := rapid.IntRange(0, 41).Draw(t, "cancelled at once")
		require.Equal(t, rule.cancel(unwanted), s.Cancel(unwanted))
		var flying []int
		var compacting []string
		for {
			compacting = append(compacting, s.Compactions()...)
			started := vbuckets(s.Next())
			require.Equal(t, rule.next(s), started)
			flying = append(flying, started...)
			checkCounters(t, s)
			require.Equal(t, s.left+len(flying), s.Remaining())
			if len(flying)+len(compacting) == 0 {
				break
			}
			before := s.Progress()
			for range rapid.IntRange(1, 3).Draw(t, "events") {
				switch event := rapid.IntRange(0, 9).Draw(t, "event"); {
				case event == 0:
					vb := rapid.IntRange(0, 41).Draw(t, "cancelled")
					require.Equal(t, rule.cancel(vb), s.Cancel(vb))
					require.False(t, s.Cancel(vb), "twice")
				case event == 1:
					changed := randomLimits(t)
					changed.MovesPerCompaction = limits.MovesPerCompaction
					rule.limits = changed.withDefaults()
					s.SetLimits(changed)
				case len(compacting) > 0 && (len(flying) == 0 || event < 5):
					s.CompactionDone(compacting[0])
					compacting = compacting[1:]
				case len(flying) > 0:
					at := rapid.IntRange(0, len(flying)-1).Draw(t, "move")
					vb := flying[at]
					if rapid.Bool().Draw(t, "backfill only") {
						s.BackfillDone(vb)
						rule.backfillDone(vb)
						continue
					}
					flying = slices.Delete(flying, at, at+1)
					s.MoveDone(vb)
					rule.moveDone(vb)
				}
			}
			for name, share := range s.Progress() {
				require.GreaterOrEqual(t, share, before[name])
			}
		}
		require.True(t, s.Done(), "nothing is in flight, so all is done")
		require.Zero(t, s.Remaining())
		for number, n := range s.nodes {
			require.Zerof(t, n.waiting+n.handovers+n.remaining, "counters of %s: %+v", s.names[number], n)
		}
		for _, share := range s.Progress() {
			require.InDelta(t, 1, share, 0)
		}
	})
}

// checkCounters recounts the moves in flight.
func checkCounters(t require.TestingT, s *Schedule) {
	backfills, moves, towards := make([]int, len(s.nodes)), make([]int, len(s.nodes)), make([]int, len(s.nodes))
	links := make([]int, len(s.links))
	for _, move := range s.inFlight {
		if move.group == noGroup {
			towards[move.to]++
			continue
		}
		g := &s.groups[move.group]
		if move.backfilling {
			for _, number := range g.backfill {
				backfills[number]++
			}
			for _, link := range g.links {
				links[link]++
			}
		}
		for _, number := range g.ends() {
			moves[number]++
		}
		if g.changesActive() {
			towards[g.to]++
		}
	}
	require.True(t, slices.Equal(links, s.links), "%v, not %v", s.links, links)
	for number, n := range s.nodes {
		require.Equal(t, []int{backfills[number], moves[number], towards[number]}, []int{n.backfills, n.moves, n.towards})
		if n.compacting {
			require.Zero(t, moves[number])
		}
	}
}

// A node that only receives replicas has no progress of its own, but its backfills count towards
// the limits.
func TestReplicaReceiversAreLimitedToo(t *testing.T) {
	var moves []Move
	for vb := range 10 {
		name := fmt.Sprintf("n%d", vb)
		moves = append(moves, Move{VB: vb, Old: []string{name, "x"}, New: []string{name, "C"}})
	}
	s := New(moves, Limits{})
	assert.Len(t, s.Next(), defaultBackfills)
	assert.NotContains(t, s.Progress(), "C")
	assert.Contains(t, s.Progress(), "n3")
}

func TestCheck(t *testing.T) {
	good := Move{VB: 1, Old: []string{"A"}, New: []string{"B"}}
	require.NoError(t, Check([]Move{good}))
	require.NoError(t, Check(nil))
	for want, moves := range map[string][]Move{
		"schedule: unusable moves: vb 1 twice":             {good, good},
		"schedule: unusable moves: vb -1":                  {{VB: -1, New: []string{"A"}}},
		"schedule: unusable moves: vb 2 has no new active": {{VB: 2, Old: []string{"A"}, New: []string{""}}},
	} {
		err := Check(moves)
		require.EqualError(t, err, want)
		require.ErrorIs(t, err, ErrMoves)
		assert.PanicsWithError(t, want, func() { New(moves, Limits{}) })
	}
}

func TestImpossibleCallsPanic(t *testing.T) {
	s := New([]Move{{VB: 1, Old: []string{"A"}, New: []string{"B"}}}, Limits{})
	assert.Panics(t, func() { s.BackfillDone(1) })
	s.Next()
	s.MoveDone(1)
	assert.Panics(t, func() { s.MoveDone(1) })
	assert.Panics(t, func() { s.CompactionDone("A") })
	assert.Panics(t, func() { s.SetLimits(Limits{MovesPerCompaction: 1}) })
}
