package move

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// fillingMove is a move whose copy is being filled in the simulated time of [throttleSim].
type fillingMove struct {
	vb   uint16
	left uint64
}

// throttleSim plays a mover whose moves fill copies at the speed of a line, in simulated time.
type throttleSim struct {
	m       *Mover
	now     time.Time
	sizes   map[uint16]uint64
	filling []fillingMove
	carried uint64
	timer   time.Time // the time of the machine's next check, or zero
	over    bool
	err     error
	most    int
}

func (s *throttleSim) perform(effects []MoverEffect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case Start:
			s.filling = append(s.filling, fillingMove{e.Plan.VB, s.sizes[e.Plan.VB]})
			s.most = max(s.most, len(s.filling))
		case CheckLater:
			s.timer = s.now.Add(e.After)
		case Over:
			s.over, s.err = true, e.Err
		}
	}
}

// pass advances the clock. The moves in flight share the link's bandwidth.
func (s *throttleSim) pass(d time.Duration, line uint64) {
	s.now = s.now.Add(d)
	for budget := uint64(float64(line) * d.Seconds()); budget > 0 && len(s.filling) > 0; {
		each := max(budget/uint64(len(s.filling)), 1)
		for i := range s.filling {
			some := min(each, s.filling[i].left, budget)
			s.filling[i].left -= some
			s.carried += some
			budget -= some
		}
		if !s.collect() && each == 1 {
			break
		}
	}
	s.collect()
	if !s.timer.IsZero() && !s.timer.After(s.now) {
		s.timer = time.Time{}
		s.m.Carried(s.carried, s.now)
		s.perform(s.m.Next())
	}
}

// collect tells the machine of the copies that are full.
func (s *throttleSim) collect() (some bool) {
	for i := 0; i < len(s.filling); {
		if s.filling[i].left > 0 {
			i++
			continue
		}
		vb := s.filling[i].vb
		s.filling = slices.Delete(s.filling, i, i+1)
		s.m.Carried(s.carried, s.now)
		s.perform(s.m.BackfillDone(vb))
		s.perform(s.m.Done(vb))
		some = true
	}
	return some
}

func newThrottled(moves int, size func(vb int) uint64, limits schedule.Limits) *throttleSim {
	s := &throttleSim{now: time.Unix(1_000_000, 0), sizes: map[uint16]uint64{}}
	var plans []Plan
	for vb := range moves {
		plan, ok := NewPlan(uint16(vb), vbmap.Chain{"n0"}, vbmap.Chain{"n1"})
		if !ok {
			panic("no plan")
		}
		plans = append(plans, plan)
		s.sizes[uint16(vb)] = size(vb)
	}
	s.m = NewMover(plans, limits)
	return s
}

// Traffic never exceeds the limit by more than one second's allowance plus the vbuckets in flight.
func TestTrafficStaysWithinTheLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rate := uint64(rapid.IntRange(10_000, 100_000).Draw(t, "rate"))
		line := rate * uint64(rapid.IntRange(1, 50).Draw(t, "line"))
		largest := uint64(0)
		s := newThrottled(rapid.IntRange(1, 40).Draw(t, "moves"), func(int) uint64 {
			size := uint64(rapid.IntRange(0, 100_000).Draw(t, "size"))
			largest = max(largest, size)
			return size
		}, schedule.Limits{BackfillsPerNode: 4})
		s.m.Throttle(schedule.Limits{BackfillsPerNode: 4}, int64(rate), s.now)
		began := s.now
		s.perform(s.m.Begin(false))
		for !s.over {
			require.Less(t, s.now.Sub(began), 24*time.Hour, "it does not come to its end")
			s.pass(time.Duration(rapid.IntRange(1, 200).Draw(t, "ms"))*time.Millisecond, line)
			allowed := rate + uint64(float64(rate)*s.now.Sub(began).Seconds())
			require.LessOrEqual(t, s.carried, allowed+uint64(max(s.most, 1))*largest)
		}
		require.NoError(t, s.err)
		require.Equal(t, len(s.sizes), s.m.done)
		// Any excess has been made up for by waiting.
		require.Zero(t, s.m.bytes.running)
		require.Zero(t, s.m.bytes.reserved)
	})
}

// Averaged over many vbuckets, the rate neither exceeds the limit nor falls far below it.
func TestTheRateLimitIsReachedButNotExceeded(t *testing.T) {
	const rate, size, moves = 100_000, 50_000, 100
	s := newThrottled(moves, func(int) uint64 { return size }, schedule.Limits{})
	s.m.Throttle(schedule.Limits{}, rate, s.now)
	began := s.now
	s.perform(s.m.Begin(false))
	require.Len(t, s.filling, 1, "of the first nobody knows how large it is")
	for !s.over {
		s.pass(10*time.Millisecond, 10*rate)
		require.LessOrEqual(t, s.carried, uint64(rate+int(rate*s.now.Sub(began).Seconds())+2*size))
	}
	took := s.now.Sub(began).Seconds()
	assert.InDelta(t, moves*size/float64(rate), took, 5, "simulated seconds")
}

func TestLiftingTheLimitReleasesAllMoves(t *testing.T) {
	s := newThrottled(20, func(int) uint64 { return 1_000_000 }, schedule.Limits{})
	s.m.Throttle(schedule.Limits{}, 10, s.now)
	s.perform(s.m.Begin(false))
	s.pass(time.Minute, 1_000_000)
	require.Equal(t, 1, s.m.done)
	require.Empty(t, s.filling, "a day and more to wait")
	require.False(t, s.timer.IsZero())
	s.m.Throttle(schedule.Limits{}, 0, s.now)
	s.perform(s.m.Next())
	assert.Len(t, s.filling, 4)
	for !s.over {
		s.pass(time.Minute, 1_000_000)
	}
	assert.Equal(t, 20, s.m.done)
	assert.Empty(t, s.m.Next(), "a late timer")
}

// Changing the limit keeps the excess from the previous limit.
func TestANegativeBalanceSurvivesARateChange(t *testing.T) {
	s := newThrottled(20, func(int) uint64 { return 1_000_000 }, schedule.Limits{})
	s.m.Throttle(schedule.Limits{}, 10, s.now)
	s.perform(s.m.Begin(false))
	s.pass(time.Second, 2_000_000)
	require.Equal(t, 1, s.m.done)
	s.m.Throttle(schedule.Limits{}, 1000, s.now)
	s.perform(s.m.Next())
	require.Empty(t, s.filling)
	s.pass(900*time.Second, 0)
	require.Empty(t, s.filling)
	s.pass(200*time.Second, 0)
	assert.Len(t, s.filling, 1)
}

// Moves that transfer no data are not throttled.
func TestMovesPerNodeAreThrottled(t *testing.T) {
	s := newThrottled(20, func(int) uint64 { return 1 }, schedule.Limits{})
	s.m.Throttle(schedule.Limits{BackfillsPerNode: 2, MovesPerNode: 2}, 0, s.now)
	s.perform(s.m.Begin(false))
	assert.Len(t, s.filling, 2)
}
