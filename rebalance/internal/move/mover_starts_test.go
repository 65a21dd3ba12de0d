package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var (
	swapped    = vbmap.Chain{"n1", "n0"}
	newActive  = vbmap.Chain{"n2", "n1"}
	newReplica = vbmap.Chain{"n0", "n2"}
)

// plansTo returns plans that move vbuckets from [n0 n1] to another chain.
func plansTo(moves int, to vbmap.Chain) []Plan {
	plans := make([]Plan, moves)
	for vb := range plans {
		plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, to)
	}
	return plans
}

func TestAWaveIsAsWideAsTheSizeOfItsVBucketsAllows(t *testing.T) {
	const small, medium, large = 10 << 10, 1 << 20, 100 << 20
	for name, c := range map[string]struct {
		limits schedule.Limits
		to     vbmap.Chain
		// sizes has the size of the vbuckets in each run of 200 moves, and want the most moves in
		// flight in the second half of that run.
		sizes []uint64
		want  []int
	}{
		"small":     {schedule.Limits{}, newActive, []uint64{small}, []int{wave}},
		"empty":     {schedule.Limits{}, newReplica, []uint64{0}, []int{wave}},
		"medium":    {schedule.Limits{}, newActive, []uint64{medium}, []int{mostUnpersistedBytes / medium}},
		"growing":   {schedule.Limits{}, newReplica, []uint64{small, large}, []int{wave, 4}},
		"swaps":     {schedule.Limits{}, swapped, []uint64{0}, []int{wave}},
		"backfills": {schedule.Limits{BackfillsPerNode: 4}, newReplica, []uint64{small}, []int{4}},
		"moves":     {schedule.Limits{MovesPerNode: 6}, newActive, []uint64{small}, []int{6}},
		"throttle":  {schedule.Limits{}.Tightened(50), swapped, []uint64{0}, []int{4}},
	} {
		m := NewMover(plansTo(600, c.to), c.limits)
		var running []uint16
		take := func(effects []MoverEffect) {
			for _, effect := range effects {
				if start, ok := effect.(Start); ok {
					running = append(running, start.Plan.VB)
				}
			}
		}
		take(m.Begin(false))
		carried := uint64(0)
		for i, size := range c.sizes {
			most := 0
			for done := range 200 {
				carried += size
				m.Carried(carried, time.Time{})
				vb := running[0]
				running = running[1:]
				take(m.Done(vb))
				most = max(most, len(running)*(done/100))
			}
			assert.Equal(t, c.want[i], most, "%s, run %d", name, i)
		}
	}
}

// All of them would take their space twice while the store doesn't answer.
func TestFewLargeCopiesWaitForTheirSwitch(t *testing.T) {
	const size = 1 << 30
	m := NewMover(plansTo(100, newActive), schedule.Limits{})
	effects, carried := m.Begin(false), uint64(0)
	for ; len(effects) > 0; effects = effects[1:] {
		if start, ok := effects[0].(Start); ok {
			carried += size
			m.Carried(carried, time.Time{})
			effects = append(append(effects, m.BackfillDone(start.Plan.VB)...), m.Ready(start.Plan.VB)...)
		}
	}
	assert.Len(t, m.inFlight, m.mostTakeovers+3, "three more backfills had begun")
}

func TestMovesDoNotRunFarAheadOfTheSwitchesOnFastDisks(t *testing.T) {
	m := NewMover(plansTo(600, swapped), schedule.Limits{})
	for effects := m.Begin(false); len(effects) > 0; effects = effects[1:] {
		if start, ok := effects[0].(Start); ok {
			effects = append(append(effects, m.BackfillDone(start.Plan.VB)...), m.Ready(start.Plan.VB)...)
		}
	}
	assert.LessOrEqual(t, len(m.inFlight), 2*wave+m.mostTakeovers, "a pause has to wait for them")
}
