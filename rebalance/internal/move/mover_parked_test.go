package move

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// busyDisks drives a mover whose moves all have to wait for the next round of a flusher.
type busyDisks struct {
	m *Mover
	// size is the traffic of each move.
	size, carried      uint64
	waiting, switching []uint16
	mostSwitching      int
	now                time.Time
}

func newBusyDisks(moves int, to vbmap.Chain, size uint64, limits schedule.Limits) *busyDisks {
	return &busyDisks{m: NewMover(plansTo(moves, to), limits), size: size}
}

func (b *busyDisks) take(effects []MoverEffect) {
	for ; len(effects) > 0; effects = effects[1:] {
		switch e := effects[0].(type) {
		case Start:
			b.carried += b.size
			b.m.Carried(b.carried, b.now)
			b.waiting = append(b.waiting, e.Plan.VB)
			effects = append(effects, b.m.AwaitsDisk(e.Plan.VB)...)
		case Proceed:
			b.switching = append(b.switching, e.VB)
			b.mostSwitching = max(b.mostSwitching, len(b.switching))
		}
	}
}

// flush ends all waits, and completes the switches.
func (b *busyDisks) flush() {
	flushed := b.waiting
	b.waiting = nil
	for _, vb := range flushed {
		b.take(b.m.BackfillDone(vb))
		b.take(b.m.Ready(vb))
	}
	for len(b.switching)+len(b.m.parked.ready) > 0 {
		group := b.switching
		b.switching, b.now = nil, b.now.Add(groupPatience)
		b.m.Carried(b.carried, b.now)
		b.take(b.m.Switched(group...))
		for _, vb := range group {
			b.take(b.m.Done(vb))
		}
		b.take(b.m.Next())
	}
}

func TestMovesWaitForTheDiskTogetherButSwitchInSmallGroups(t *testing.T) {
	for name, c := range map[string]struct {
		to                 vbmap.Chain
		size               uint64
		limits             schedule.Limits
		waiting, switching int
	}{
		"swaps":                {swapped, 0, schedule.Limits{}, 512, 8},
		"urgent swaps":         {swapped, 0, schedule.Limits{}, 512, 64},
		"small vbuckets":       {newActive, 10 << 10, schedule.Limits{}, 512, 8},
		"vbuckets of 1 MiB":    {newActive, 1 << 20, schedule.Limits{}, 20, 8},
		"large vbuckets":       {newActive, 1 << 30, schedule.Limits{}, 4, 4},
		"an unknown size":      {newActive, 0, schedule.Limits{}, 4, 8},
		"a limit on moves":     {swapped, 0, schedule.Limits{MovesPerNode: 20}, 20, 8},
		"a limit on backfills": {newActive, 10 << 10, schedule.Limits{BackfillsPerNode: 3}, 3, 3},
		"the same for swaps":   {swapped, 0, schedule.Limits{BackfillsPerNode: 1}, 1, 1},
		"a throttle":           {swapped, 0, schedule.Limits{}.Tightened(2), 2, 2},
	} {
		t.Run(name, func(t *testing.T) {
			const moves = 700
			b := newBusyDisks(moves, c.to, c.size, c.limits)
			if name == "urgent swaps" {
				b.m.Hurry()
			}
			b.take(b.m.Begin(false))
			assert.Len(t, b.waiting, c.waiting)
			for len(b.waiting) > 0 {
				b.flush()
			}
			assert.Equal(t, moves, b.m.done)
			assert.Equal(t, c.switching, b.mostSwitching)
		})
	}
}

func TestTheDataOfMovesAtTheirBarrierIsBounded(t *testing.T) {
	const size = 4 << 20
	b := newBusyDisks(500, newActive, size, schedule.Limits{})
	b.take(b.m.Begin(false))
	for i := 0; i < len(b.waiting); i++ { //nolint:intrange // waiting grows
		b.take(b.m.BackfillDone(b.waiting[i]))
		b.take(b.m.AwaitsDisk(b.waiting[i]))
	}
	assert.InDelta(t, mostBuiltBytes/size, len(b.waiting), 4, "4 backfills may have begun")
}

func TestParkedMovesFinishInAPauseButNotAfterAStop(t *testing.T) {
	b := newBusyDisks(600, swapped, 0, schedule.Limits{})
	b.take(b.m.Begin(false))
	b.take(b.m.Pause(true))
	b.flush()
	require.Empty(t, b.m.inFlight)
	require.Equal(t, movesPerNode, b.m.done)

	b.take(b.m.Pause(false))
	assert.Len(t, b.m.Stop(errStopped), 600-movesPerNode)
	var effects []MoverEffect
	for _, vb := range slices.Sorted(maps.Keys(b.m.inFlight)) {
		effects = slices.Concat(effects, b.m.Ready(vb), b.m.Failed(vb, errStopped))
	}
	assert.Equal(t, []MoverEffect{Over{errStopped}}, effects)
}

func TestUnpersistedDataTakesOnlyASmallPartOfTheQuota(t *testing.T) {
	b := newBusyDisks(500, newActive, 100<<10, schedule.Limits{})
	b.m.FitQuota(32 << 20)
	b.m.FitQuota(0)
	b.take(b.m.Begin(false))
	assert.InDelta(t, 20, len(b.waiting), 4, "2 MiB, and 4 backfills")
}
