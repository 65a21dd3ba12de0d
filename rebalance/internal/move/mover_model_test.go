package move

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var (
	errStopped = errors.New("stopped")
	errCrashed = errors.New("crashed")
)

// moverModel drives a mover's machine through all possible events of moves, and checks its
// invariants.
type moverModel struct {
	t        *rapid.T
	m        *Mover
	plans    []Plan
	inFlight []uint16
	begun    map[uint16]bool
	paused   bool
	stopped  bool
	crashed  bool
	ended    int
	err      error
	// spy sees the effects too.
	spy func([]MoverEffect)
}

func newMoverModel(t *rapid.T) *moverModel {
	model := &moverModel{t: t, begun: map[uint16]bool{}}
	nodes := []string{"n0", "n1", "n2", "n3"}
	for vb := range rapid.IntRange(1, 12).Draw(t, "vbuckets") {
		chain := func(label string) vbmap.Chain {
			return vbmap.Chain(slices.Clone(rapid.Permutation(nodes).Draw(t, label)[:2]))
		}
		plan, ok := NewPlan(uint16(vb), chain("old"), chain("new"))
		require.True(t, ok)
		if !plan.Old.Equal(plan.New) {
			model.plans = append(model.plans, plan)
		}
	}
	model.m = NewMover(model.plans, schedule.Limits{
		BackfillsPerNode: rapid.IntRange(1, 3).Draw(t, "backfills"), MovesPerNode: rapid.IntRange(1, 3).Draw(t, "moves"),
	})
	return model
}

func (p *moverModel) perform(effects []MoverEffect) {
	if p.spy != nil {
		p.spy(effects)
	}
	for _, effect := range effects {
		switch e := effect.(type) {
		case Start:
			require.False(p.t, p.paused, "vb %d begins in a pause", e.Plan.VB)
			require.False(p.t, p.stopped, "vb %d begins after a stop", e.Plan.VB)
			require.False(p.t, p.begun[e.Plan.VB], "vb %d begins twice", e.Plan.VB)
			p.begun[e.Plan.VB] = true
			p.inFlight = append(p.inFlight, e.Plan.VB)
		case Over:
			p.ended++
			p.err = e.Err
		}
	}
	require.LessOrEqual(p.t, p.ended, 1)
}

// take removes one of the moves in flight, if there is any.
func (p *moverModel) take(t *rapid.T) (vb uint16, inFlight bool) {
	if len(p.inFlight) == 0 {
		return 0, false
	}
	at := rapid.IntRange(0, len(p.inFlight)-1).Draw(t, "move")
	vb = p.inFlight[at]
	p.inFlight = slices.Delete(p.inFlight, at, at+1)
	return vb, true
}

func (p *moverModel) actions() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"pause": func(t *rapid.T) {
			p.paused = rapid.Bool().Draw(t, "paused")
			p.perform(p.m.Pause(p.paused))
		},
		"backfilled": func(t *rapid.T) {
			if vb, inFlight := p.take(t); inFlight {
				p.inFlight = append(p.inFlight, vb)
				p.perform(p.m.BackfillDone(vb))
			}
		},
		"moved": func(t *rapid.T) {
			if vb, inFlight := p.take(t); inFlight {
				p.perform(p.m.Done(vb))
			}
		},
		"stop": func(t *rapid.T) {
			if rapid.IntRange(0, 9).Draw(t, "rarely") > 0 {
				return
			}
			p.stopped = p.stopped || p.ended == 0
			p.perform(p.m.Stop(errStopped))
			if p.stopped && len(p.inFlight) == 0 {
				require.Equal(t, 1, p.ended, "nothing flies: the stop has happened")
			}
		},
		"crash": func(t *rapid.T) {
			if p.stopped || rapid.IntRange(0, 9).Draw(t, "rarely") > 0 {
				return
			}
			p.crashed = p.crashed || p.ended == 0
			p.perform(p.m.Fail(errCrashed))
			require.Equal(t, 1, p.ended, "a crash ends it at once, also in a pause")
		},
	}
}

func TestNoMoveStartsWhilePaused(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newMoverModel(t)
		p.paused = rapid.Bool().Draw(t, "paused from the start")
		p.perform(p.m.Begin(p.paused))
		t.Repeat(p.actions())
		if p.ended > 0 && !p.stopped && !p.crashed {
			require.NoError(t, p.err)
			require.Len(t, p.begun, len(p.plans))
		}
		// After any sequence of events, a resumed mover finishes.
		p.paused = false
		p.perform(p.m.Pause(false))
		for len(p.inFlight) > 0 {
			vb := p.inFlight[0]
			p.inFlight = p.inFlight[1:]
			p.perform(p.m.Done(vb))
		}
		require.Equal(t, 1, p.ended)
		switch {
		case p.crashed:
			require.ErrorIs(t, p.err, errCrashed)
		case p.stopped && len(p.begun) < len(p.plans):
			require.ErrorIs(t, p.err, errStopped)
		case !p.stopped:
			require.NoError(t, p.err)
			require.Equal(t, len(p.plans), p.m.done)
		}
	})
}
