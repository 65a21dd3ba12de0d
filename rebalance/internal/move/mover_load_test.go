package move

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Every kind of move counts, on every node that it loads, and only once; in the end nothing is
// counted any more.
func TestHistory_16_EveryMoveCountsOnceAgainstTheLimits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := []string{"a", "b", "c", "d", "e"}
		limits := schedule.Limits{
			BackfillsPerNode: rapid.IntRange(1, 3).Draw(t, "backfills"), MovesPerNode: rapid.IntRange(1, 4).Draw(t, "moves"),
		}
		copies := rapid.IntRange(1, 3).Draw(t, "copies")
		chain := func(label string) vbmap.Chain {
			members := rapid.Permutation(nodes).Draw(t, label)[:rapid.IntRange(1, copies).Draw(t, label+" members")]
			return vbmap.Chain(members).Aligned(copies)
		}
		var plans []Plan
		for vb := range uint16(rapid.IntRange(1, 40).Draw(t, "vbuckets")) {
			old, wanted := chain("old"), chain("new")
			if rapid.IntRange(0, 5).Draw(t, "lost") == 0 {
				old = vbmap.Chain{}.Aligned(copies)
			}
			if old.Equal(wanted) {
				continue
			}
			plan, ok := NewPlan(vb, old, wanted)
			require.True(t, ok)
			plans = append(plans, plan)
		}
		load := moveLoad{limits: limits, inFlight: map[uint16]Plan{}, filling: map[uint16]bool{}}
		m := NewMover(plans, limits)
		finished := load.take(t, m.Begin(false))
		for done := 0; !finished; done++ {
			require.Less(t, done, 1000)
			vb := rapid.SampledFrom(slices.Sorted(maps.Keys(load.inFlight))).Draw(t, "vb")
			if load.filling[vb] && rapid.Bool().Draw(t, "filled") {
				load.filling[vb] = false
				finished = load.take(t, m.BackfillDone(vb))
				continue
			}
			delete(load.inFlight, vb)
			delete(load.filling, vb)
			finished = load.take(t, m.Done(vb))
		}
		require.Empty(t, load.inFlight)
		require.Equal(t, len(plans), m.done)
		require.Zero(t, m.schedule.Remaining())
		for node, part := range m.schedule.Progress() {
			require.InDelta(t, 1, part, 0, node)
		}
	})
}

// moveLoad independently computes the load that the moves in flight put on each node.
type moveLoad struct {
	limits   schedule.Limits
	inFlight map[uint16]Plan
	filling  map[uint16]bool
}

func (l *moveLoad) take(t *rapid.T, effects []MoverEffect) (finished bool) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case Start:
			require.NotContains(t, l.inFlight, e.Plan.VB)
			l.inFlight[e.Plan.VB] = e.Plan
			l.filling[e.Plan.VB] = !e.Plan.Creates()
		case Over:
			require.NoError(t, e.Err)
			finished = true
		}
	}
	backfills, moves := map[string]int{}, map[string]int{}
	for vb, plan := range l.inFlight {
		if plan.Creates() {
			continue // there is nothing to copy
		}
		active := slices.Compact([]string{plan.From, plan.To})
		for _, node := range active {
			moves[node]++
		}
		if l.filling[vb] {
			for _, node := range slices.Compact(slices.Sorted(slices.Values(append(active, exclude(plan.New, plan.Old...)...)))) {
				backfills[node]++
			}
		}
	}
	for node, n := range backfills {
		require.LessOrEqual(t, n, l.limits.BackfillsPerNode, node)
	}
	for node, n := range moves {
		require.LessOrEqual(t, n, l.limits.MovesPerNode, node)
	}
	return finished
}
