package move

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestOnlyASwapOfTwoCopiesKeepsItsTopologyUntilTheTakeover(t *testing.T) {
	for chains, needsBoth := range map[string]bool{
		"a,b b,a":     false,
		"a,b, b,a,":   false,
		"a,b,c b,c,a": true, // a and c could acknowledge a write without b
		"a,b b,c":     true,
		"a,b b,":      true,
		"a, b,a":      true,
		"a,b,,, b,a":  true, // the size of a majority changes
	} {
		old, new, _ := strings.Cut(chains, " ")
		plan, _ := NewPlan(0, strings.Split(old, ","), strings.Split(new, ","))
		steps := stepsOf(plan, VerifyNothing)
		assert.Equal(t, needsBoth, slices.Contains(steps, cluster.StepTopology), chains)
		assert.Equal(t, needsBoth, slices.Contains(steps, cluster.StepBarrier), chains)
		assert.Subset(t, stepsOf(plan, VerifyData), []cluster.Step{cluster.StepBackfill, cluster.StepPersist, cluster.StepVerify}, chains)
	}
}

func TestSwapsStartInBatchesUnlessALimitIsSet(t *testing.T) {
	swapped := vbmap.Chain{"n1", "n0"}
	for name, c := range map[string]struct {
		limits schedule.Limits
		// first is the new chain of vb 0. All other vbuckets swap.
		first vbmap.Chain
		// batch is the size of the second group of starts, and most the peak of moves in flight.
		batch, most int
	}{
		"default":    {schedule.Limits{}, swapped, 6, 9},
		"backfills":  {schedule.Limits{BackfillsPerNode: 2}, swapped, 1, 2},
		"moves":      {schedule.Limits{MovesPerNode: 2}, swapped, 1, 2},
		"a new copy": {schedule.Limits{}, vbmap.Chain{"n2", "n1"}, 1, 4},
	} {
		plans := make([]Plan, 100)
		for vb := range plans {
			plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, swapped)
		}
		plans[0], _ = NewPlan(0, plans[0].Old, c.first)
		m := NewMover(plans, c.limits)
		var started []uint16
		var batches []int
		most := 0
		take := func(effects []MoverEffect) {
			before := len(started)
			for _, effect := range effects {
				if start, ok := effect.(Start); ok {
					started = append(started, start.Plan.VB)
				}
			}
			if len(started) > before {
				batches = append(batches, len(started)-before)
			}
		}
		take(m.Begin(false))
		for done := 0; done < len(started); done++ { //nolint:intrange // started grows
			if name == "default" { // the swaps of a batch stay in step
				for _, vb := range started[done:] {
					take(m.BackfillDone(vb))
				}
			}
			most = max(most, len(started)-done)
			take(m.Done(started[done]))
		}
		assert.Len(t, started, len(plans), name)
		assert.Equal(t, c.batch, batches[1], name)
		assert.Equal(t, c.most, most, name)
	}
}

func TestUrgentBatchesFollowThePaceOfTheSwaps(t *testing.T) {
	plans := make([]Plan, 400)
	for vb := range plans {
		plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n0"})
	}
	m, now := NewMover(plans, schedule.Limits{}), time.Unix(1, 0)
	m.Hurry()
	m.Carried(0, now)
	effects := m.Begin(false)
	var sizes []int
	for _, perSwap := range []time.Duration{time.Millisecond, 25 * time.Millisecond, time.Second, 15 * time.Millisecond, 0} {
		var vbs []uint16
		for _, effect := range effects {
			if start, ok := effect.(Start); ok {
				vbs = append(vbs, start.Plan.VB)
				now = now.Add(perSwap)
				m.BackfillDone(start.Plan.VB)
			}
		}
		sizes, effects = append(sizes, len(vbs)), nil
		m.Carried(0, now)
		for _, vb := range vbs {
			effects = append(effects, m.Done(vb)...)
		}
	}
	assert.Equal(t, []int{16, 64 - swapStragglers, 30, 6, 50}, sizes)
}

func TestASwapOnlySharesTheWaitWhileItsTargetsAreFlushing(t *testing.T) {
	copies := func(high, persisted uint64) workercmd.Copies {
		return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: {HighSeqno: high, Persisted: persisted}}}
	}
	before := map[string]workercmd.Copies{
		"a": copies(9, 5), "busy": copies(9, 5), "hung": copies(9, 5), "idle": copies(9, 9), "mute": copies(9, 5),
	}
	after := map[string]workercmd.Copies{"a": copies(20, 5), "busy": copies(20, 6), "hung": copies(20, 5), "idle": copies(9, 9)}
	flushing, stalled := Flushing(before, after)
	assert.Equal(t, []string{"a", "hung", "mute"}, stalled)

	for chain, shares := range map[string]bool{"busy,a": true, "hung,a": false, "idle,a": false, "mute,a": false, "busy,hung,a": false} {
		swapped := vbmap.Chain(strings.Split(chain, ","))
		plan, _ := NewPlan(0, append(vbmap.Chain{"a"}, swapped.Without("a").Members()...), swapped)
		m := NewMover([]Plan{plan}, schedule.Limits{})
		m.Hurry()
		m.ShareWait(before, flushing)
		m.Begin(false)
		assert.Len(t, m.inFlight, 1)
		assert.Equal(t, shares, m.inFlight[0].earlier.HighSeqno > 0, chain)
	}
}
