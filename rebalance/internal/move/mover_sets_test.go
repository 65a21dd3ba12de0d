package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// rebuilds returns plans that give vbuckets on n0 a replica on n1.
func rebuilds(count int, bytes uint64) []Plan {
	plans := make([]Plan, count)
	for vb := range plans {
		plans[vb], _ = NewPlan(uint16(vb), vbmap.Chain{"n0", ""}, vbmap.Chain{"n0", "n1"})
		plans[vb].SetSize(10, bytes, testLimits)
	}
	return plans
}

func startsIn(effects []MoverEffect) (set []Plan, singles int) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case StartSet:
			set = append(set, e.Plans...)
		case Start:
			singles++
		}
	}
	return set, singles
}

// finishSet ends all moves of a set, and returns the effects of the last. Nothing may start before.
func finishSet(t *testing.T, m *Mover, set []Plan) (effects []MoverEffect) {
	for _, p := range set {
		beside, singles := startsIn(append(effects, m.BackfillDone(p.VB)...))
		require.Zero(t, len(beside)+singles)
		effects = m.Done(p.VB)
	}
	return effects
}

func TestWhichMovesAreEligibleForMoveSet(t *testing.T) {
	for _, test := range []struct {
		old, new vbmap.Chain
		fits     bool
	}{
		{vbmap.Chain{"a", ""}, vbmap.Chain{"a", "b"}, true},
		{vbmap.Chain{"a", "b", "", ""}, vbmap.Chain{"a", "b", "c", "d"}, true},
		{vbmap.Chain{"a", "b", "", ""}, vbmap.Chain{"a", "c", "d", "e"}, false},
		{vbmap.Chain{"a", "b", ""}, vbmap.Chain{"a", "b", "c"}, false},
		{vbmap.Chain{"a"}, vbmap.Chain{"a", "b"}, false},
		{vbmap.Chain{"a", ""}, vbmap.Chain{"b", "a"}, false},
		{vbmap.Chain{"", ""}, vbmap.Chain{"a", "b"}, false},
	} {
		plan, _ := NewPlan(0, test.old, test.new)
		assert.Equal(t, test.fits, plan.FitsSet(), "%v to %v", test.old, test.new)
	}
}

func TestMoveSetSize(t *testing.T) {
	lost, _ := NewPlan(100, vbmap.Chain{"", ""}, vbmap.Chain{"n0", "n1"})
	for name, test := range map[string]struct {
		plans  []Plan
		limits schedule.Limits
		rate   int64
		want   int
	}{
		"empty vbuckets":     {plans: rebuilds(600, 0), want: setMovesPerNode},
		"bounded by bytes":   {plans: rebuilds(100, 128<<10), want: 64},
		"a second's worth":   {plans: rebuilds(100, 128<<10), rate: 5 << 20, want: 40},
		"a tight throttle":   {plans: rebuilds(100, 0), rate: 1 << 20},
		"large vbuckets":     {plans: rebuilds(100, smallVBucket)},
		"limit on moves":     {plans: rebuilds(100, 0), limits: schedule.Limits{MovesPerNode: 2}},
		"limit on backfills": {plans: rebuilds(100, 0), limits: schedule.Limits{BackfillsPerNode: 2}},
		"a lost vbucket":     {plans: append(rebuilds(100, 0), lost)},
	} {
		m := NewMover(test.plans, test.limits)
		m.Throttle(test.limits, test.rate, time.Unix(0, 0))
		set, singles := startsIn(m.Begin(false))
		assert.Len(t, set, test.want, name)
		assert.Equal(t, test.want == 0, singles > 0, name)
	}
}

func TestMoveSetsRunExclusivelyAndBeforeSingleMoves(t *testing.T) {
	plans := rebuilds(100, 128<<10)
	plans[0].SetSize(testLimits.CaughtUp, 0, testLimits)
	m := NewMover(plans, schedule.Limits{})
	first, _ := startsIn(m.Begin(false))
	assert.Contains(t, m.Abort(1, 99), AnswerAbort{Caller: 1, Answer: MoveAborted})
	second, _ := startsIn(finishSet(t, m, first))
	assert.Len(t, second, 98-len(first))
	assert.Contains(t, finishSet(t, m, second), Start{plans[0]})
	assert.Equal(t, []MoverEffect{Progress{Done: 99, Aborted: 1, Nodes: map[string]float64{"n0": 1}}, Over{}}, m.Done(0))
}

func TestNextMoveSetWaitsForThrottle(t *testing.T) {
	m, now := NewMover(rebuilds(100, 128<<10), schedule.Limits{}), time.Unix(0, 0)
	m.Throttle(schedule.Limits{}, 4<<20, now)
	set, _ := startsIn(m.Begin(false))
	m.Carried(6<<20, now)
	assert.Contains(t, m.Done(set[0].VB), CheckLater{time.Second / 2})
	assert.Len(t, finishSet(t, m, set[1:]), 1, "only the progress")
	m.Carried(6<<20, now.Add(time.Second))
	set, _ = startsIn(m.Check())
	assert.Len(t, set, 32)
}

func TestLongPauseInvalidatesVBucketSizesForMoveSets(t *testing.T) {
	for pause, want := range map[time.Duration]int{time.Second: 36, sizesValidFor: 0} {
		m, now := NewMover(rebuilds(100, 128<<10), schedule.Limits{}), time.Unix(0, 0)
		m.Carried(0, now)
		set, _ := startsIn(m.Begin(false))
		m.Pause(true)
		assert.Len(t, finishSet(t, m, set), 1, "only the progress")
		m.Carried(0, now.Add(pause))
		set, singles := startsIn(m.Pause(false))
		assert.Len(t, set, want)
		assert.Equal(t, want == 0, singles > 0)
	}
}
