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
	for name, c := range map[string]struct {
		limits schedule.Limits
		// sizes has the size of the vbuckets in each run of a hundred moves, and want the number of backfills after that run.
		sizes []uint64
		want  []int
	}{
		"default":   {schedule.Limits{}, []uint64{large, small, 100 * large, 0}, []int{4, smallBackfills, 4, smallBackfills}},
		"backfills": {schedule.Limits{BackfillsPerNode: 4}, []uint64{small}, []int{4}},
		"moves":     {schedule.Limits{MovesPerNode: 6}, []uint64{small}, []int{6}},
		"throttle":  {schedule.Limits{}.Tightened(50), []uint64{small}, []int{4}},
	} {
		plans := make([]Plan, 500)
		for vb := range plans {
			plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n2", "n1"})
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
