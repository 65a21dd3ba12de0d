package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestOnlyNearlyEmptyVBucketsExceedTheDefaultLimit(t *testing.T) {
	const small, large = smallVBucket - 1, smallVBucket
	newActive, newReplica := vbmap.Chain{"n2", "n1"}, vbmap.Chain{"n0", "n2"}
	for name, c := range map[string]struct {
		limits schedule.Limits
		to     vbmap.Chain
		// sizes has the size of the vbuckets in each run of a hundred moves, and want the number of
		// backfills after that run.
		sizes []uint64
		want  []int
	}{
		"default":   {schedule.Limits{}, newReplica, []uint64{large, small, 100 * large, 0}, []int{4, smallBackfills, 4, smallBackfills}},
		"actives":   {schedule.Limits{}, newActive, []uint64{large, small}, []int{4, 8}},
		"backfills": {schedule.Limits{BackfillsPerNode: 4}, newReplica, []uint64{small}, []int{4}},
		"moves":     {schedule.Limits{MovesPerNode: 6}, newActive, []uint64{small}, []int{6}},
		"throttle":  {schedule.Limits{}.Tightened(50), newReplica, []uint64{small}, []int{4}},
	} {
		plans := make([]Plan, 500)
		for vb := range plans {
			plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, c.to)
		}
		m := NewMover(plans, c.limits)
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
			for range 100 {
				carried += size
				m.Carried(carried, time.Time{})
				take(m.Done(running[0]))
				running = running[1:]
			}
			assert.Len(t, running, c.want[i], "%s, run %d", name, i)
		}
	}
}
