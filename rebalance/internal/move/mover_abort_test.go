package move

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

// Every request to abort a move gets exactly one correct answer, and the mover only ends when every
// move is either done or aborted.
func TestEveryMoveIsDoneOrAborted(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newMoverModel(t)
		caller := 0
		asked := map[int]uint16{}
		answers := map[int]AbortAnswer{}
		var asking, done, aborted []uint16
		p.spy = func(effects []MoverEffect) {
			for _, effect := range effects {
				switch e := effect.(type) {
				case AbortMove:
					require.Contains(t, p.inFlight, e.VB)
					asking = append(asking, e.VB)
				case AnswerAbort:
					require.NotContains(t, answers, e.Caller)
					require.Contains(t, asked, e.Caller)
					answers[e.Caller] = e.Answer
					switch e.Answer {
					case MoveAborted:
						require.Contains(t, p.m.aborted, asked[e.Caller])
					case TooLate:
						require.NotContains(t, aborted, asked[e.Caller])
					}
				case Over:
					require.Len(t, answers, caller, "everybody is answered before the end")
				}
			}
		}
		actions := p.actions()
		actions["moved"] = func(t *rapid.T) {
			vb, inFlight := p.take(t)
			if !inFlight {
				return
			}
			asking = slices.DeleteFunc(asking, func(other uint16) bool { return other == vb })
			if p.ended == 0 {
				done = append(done, vb)
			}
			p.perform(p.m.Done(vb))
		}
		actions["abort"] = func(t *rapid.T) {
			caller++
			asked[caller] = uint16(rapid.IntRange(0, 13).Draw(t, "vb"))
			p.perform(p.m.Abort(caller, asked[caller]))
		}
		actions["decided"] = func(t *rapid.T) {
			if len(asking) == 0 {
				return
			}
			vb := asking[0]
			asking = asking[1:]
			if rapid.Bool().Draw(t, "refused") {
				p.perform(p.m.AbortRefused(vb))
				return
			}
			asking = slices.DeleteFunc(asking, func(other uint16) bool { return other == vb })
			if at := slices.Index(p.inFlight, vb); at >= 0 {
				p.inFlight = slices.Delete(p.inFlight, at, at+1)
				if p.ended == 0 {
					aborted = append(aborted, vb)
				}
				p.perform(p.m.Aborted(vb))
			}
		}
		p.perform(p.m.Begin(false))
		t.Repeat(actions)
		p.paused = false
		p.perform(p.m.Pause(false))
		for len(p.inFlight) > 0 {
			vb := p.inFlight[0]
			p.inFlight = p.inFlight[1:]
			if p.ended == 0 {
				done = append(done, vb)
			}
			p.perform(p.m.Done(vb))
		}
		require.Equal(t, 1, p.ended)
		require.Len(t, answers, caller)
		require.Subset(t, p.m.aborted, aborted)
		for _, vb := range done {
			require.NotContains(t, p.m.aborted, vb)
		}
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(p.m.aborted))), len(p.m.aborted))
		if !p.crashed && !p.stopped {
			require.NoError(t, p.err)
			require.Equal(t, len(p.plans), p.m.done+len(p.m.aborted))
		}
	})
}

func TestAbortingAQueuedMoveRemovesItFromThePlan(t *testing.T) {
	var plans []Plan
	for vb := range uint16(3) {
		plan, ok := NewPlan(vb, vbmap.Chain{"n0"}, vbmap.Chain{"n1"})
		require.True(t, ok)
		plans = append(plans, plan)
	}
	m := NewMover(plans, schedule.Limits{MovesPerNode: 1})
	m.Begin(false)
	require.Contains(t, m.inFlight, uint16(2))
	answers := func(caller int, answer AbortAnswer) []MoverEffect {
		return []MoverEffect{AnswerAbort{Caller: caller, Answer: answer}}
	}
	effects := m.Abort(1, 1)
	assert.Equal(t, answers(1, MoveAborted), effects[:1])
	assert.IsType(t, Progress{}, effects[1])
	assert.Equal(t, answers(2, MoveAborted), m.Abort(2, 1), "once more")
	assert.Equal(t, answers(3, NotMoving), m.Abort(3, 9))
	assert.Equal(t, []MoverEffect{AbortMove{2}}, m.Abort(4, 2))
	assert.Equal(t, answers(4, TooLate), m.AbortRefused(2))
	effects = m.Done(2)
	assert.Equal(t, Start{plans[0]}, effects[len(effects)-1])
	assert.Equal(t, answers(5, NotMoving), m.Abort(5, 2), "it is done")
	effects = m.Aborted(0)
	assert.Equal(t, Over{}, effects[len(effects)-1], "that is no failure")
	assert.Equal(t, []uint16{1, 0}, m.AbortedMoves())
	assert.Equal(t, answers(6, MoverOver), m.Abort(6, 2))
}

// An abort that is in progress when the rebalance ends is answered with the reason.
func TestAFailureSupersedesAnAbort(t *testing.T) {
	m := begunMover(t)
	m.Abort(1, 2)
	assert.Equal(t, []MoverEffect{AnswerAbort{1, MoverOver, errCrashed}, Over{errCrashed}}, m.Fail(errCrashed))
}
