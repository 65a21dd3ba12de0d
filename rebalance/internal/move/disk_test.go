package move

import (
	"slices"
	"strings"
	"testing"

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
