package move

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/schedule"
)

func proceedsIn(effects []MoverEffect) (vbs []uint16) {
	for _, effect := range effects {
		if proceed, ok := effect.(Proceed); ok {
			vbs = append(vbs, proceed.VB)
		}
	}
	return vbs
}

// allReady returns a mover whose moves have all reported [Ready], and the first group.
func allReady(b *busyDisks) (*Mover, []uint16) {
	b.take(b.m.Begin(false))
	for _, vb := range b.waiting {
		b.take(b.m.Ready(vb))
	}
	return b.m, b.switching
}

// If the store stops answering, clients can't find these vbuckets.
func TestTheTakeoversWithoutACommitAreBounded(t *testing.T) {
	m, group := allReady(newBusyDisks(100, swapped, 0, schedule.Limits{}))
	require.Len(t, group, 8)
	m.Carried(0, time.Time{}.Add(time.Hour))
	assert.Empty(t, proceedsIn(m.Next()))
	assert.Len(t, proceedsIn(m.Switched(group[:7]...)), 7, "a straggler only keeps its own place")
}

func TestTakeoversWaitForTheEndOfThePreviousGroup(t *testing.T) {
	m, group := allReady(newBusyDisks(100, swapped, 0, schedule.Limits{}))
	effects := m.Switched(group...)
	for _, vb := range group[1:] {
		effects = append(effects, m.Done(vb)...)
	}
	assert.Empty(t, proceedsIn(effects))
	assert.Len(t, proceedsIn(m.Done(group[0])), 8)
}

func TestNoGroupWaitsForMovesThatOnlyHaveToDeleteCopies(t *testing.T) {
	m, group := allReady(newBusyDisks(100, swapped, 0, schedule.Limits{}))
	for range finishingGroups + 1 {
		effects := m.Switched(group...)
		for _, vb := range group {
			effects = append(effects, m.AwaitsDisk(vb)...)
		}
		group = proceedsIn(effects)
		require.Len(t, group, 8)
	}
}

func TestSlowGroupsOverlapUntilTooManyMovesAreUnfinished(t *testing.T) {
	m, group := allReady(newBusyDisks(100, swapped, 0, schedule.Limits{}))
	first := group
	for range finishingGroups - 1 {
		m.Carried(0, m.now.Add(groupInterval))
		group = proceedsIn(m.Switched(group...))
		require.Len(t, group, 8)
	}
	m.Carried(0, m.now.Add(groupInterval))
	assert.Empty(t, proceedsIn(m.Switched(group...)))
	assert.Len(t, proceedsIn(m.Done(first[0])), 8)
}

func TestMovesThatKeepTheirActiveSwitchInLargerGroups(t *testing.T) {
	b := newBusyDisks(200, newReplica, 1, schedule.Limits{})
	_, group := allReady(b)
	assert.Len(t, group, wave)
}

func TestAGroupOnlyWaitsBrieflyToFillUp(t *testing.T) {
	b := newBusyDisks(100, swapped, 0, schedule.Limits{})
	b.take(b.m.Begin(false))
	assert.Equal(t, []MoverEffect{CheckLater{groupPatience}}, b.m.Ready(17))
	assert.Empty(t, b.m.Ready(3))
	b.m.Carried(0, time.Time{}.Add(groupPatience))
	assert.Equal(t, []MoverEffect{Proceed{17}, Proceed{3}}, b.m.Next())
}

func TestUrgentGroupsFollowThePaceOfTheTakeovers(t *testing.T) {
	b := newBusyDisks(400, swapped, 0, schedule.Limits{})
	b.m.Hurry()
	m, group := allReady(b)
	var sizes []int
	var now time.Time
	for _, each := range []time.Duration{time.Millisecond, 5 * time.Millisecond, time.Second, 8 * time.Millisecond, 0} {
		sizes, now = append(sizes, len(group)), now.Add(time.Duration(len(group))*each)
		m.Carried(0, now)
		effects := m.Switched(group...)
		for _, vb := range group {
			effects = slices.Concat(effects, m.Done(vb))
		}
		group = proceedsIn(effects)
	}
	assert.Equal(t, []int{fewestUrgent, mostUrgent, 40, fewestUrgent, 25}, sizes)
}

func TestANewThrottleAppliesToParkedMoves(t *testing.T) {
	b := newBusyDisks(100, swapped, 0, schedule.Limits{})
	b.take(b.m.Begin(false))
	b.m.Throttle(schedule.Limits{}.Tightened(1), 0, time.Time{})
	b.flush()
	assert.Equal(t, 100, b.m.done)
	assert.Equal(t, 1, b.mostSwitching)
}
