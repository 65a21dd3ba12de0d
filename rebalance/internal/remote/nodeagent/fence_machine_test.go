package nodeagent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// fencedAfter lets rounds of probes follow the leader's last heartbeat, as [fence.watch] does. It
// returns when the node is fenced, or 0 if that doesn't happen within a minute.
func fencedAfter(after time.Duration, next func(timeout time.Duration) round) time.Duration {
	m := fenceMachine{after: after}
	for now := m.untilRound(true, 0); now < time.Minute; {
		r := next(m.probeTimeout())
		r.leaderSilence = now + r.took
		if m.handleRound(r) == fenceNode {
			return r.leaderSilence
		}
		now += max(r.took, roundInterval)
	}
	return 0
}

func TestTheFenceComesWithinTenSecondsAndBeforeTheFailover(t *testing.T) {
	timesOut := func(timeout time.Duration) round { return round{took: timeout, others: 2, silent: 2} }
	hasNoRoute := func(time.Duration) round { return round{others: 2, silent: 2} }
	for after := time.Second; after <= time.Minute; after += time.Second {
		for _, next := range []func(time.Duration) round{timesOut, hasNoRoute} {
			at := fencedAfter(after, next)
			assert.GreaterOrEqual(t, at, 5*time.Second, "the leader's session has expired")
			assert.Less(t, at, 9*time.Second)
			if after > 5*time.Second {
				assert.Less(t, at, after)
			}
		}
	}
}

func TestOnlyAMinorityIsFenced(t *testing.T) {
	for others, fewestSilent := range map[int]int{0: 1, 1: 1, 2: 2, 3: 2, 4: 3} {
		for silent := range others + 1 {
			at := fencedAfter(time.Minute, func(time.Duration) round { return round{others: others, silent: silent} })
			assert.Equal(t, silent >= fewestSilent, at > 0, "%d of %d are silent", silent, others)
		}
	}
}

func TestAFrozenAgentDoesNotFence(t *testing.T) {
	assert.Zero(t, fencedAfter(time.Minute, func(time.Duration) round { return round{took: 10 * time.Second, others: 2, silent: 2} }))

	isFrozen := false // for just as long as a probe may take, in every other round
	assert.Zero(t, fencedAfter(time.Minute, func(timeout time.Duration) round {
		if isFrozen = !isFrozen; isFrozen {
			return round{took: timeout, others: 2, silent: 2}
		}
		return round{others: 2}
	}))
}

func TestRoundsFromBeforeAHeartbeatDontCount(t *testing.T) {
	m, silent := fenceMachine{}, round{others: 2, silent: 2, leaderSilence: time.Minute}
	assert.Equal(t, keepState, m.handleRound(silent))
	assert.Positive(t, m.untilRound(true, 0))
	assert.Equal(t, keepState, m.handleRound(silent))
	assert.Positive(t, m.untilRound(false, time.Minute), "the fence isn't armed")
}

// Each character of a story is a round of one second. The node is cut off (x), reaches the others
// (.), or reaches them after its agent was frozen (z). A heartbeat (h) is from the leader.
func TestAnAgentOnlyLiftsItsOwnFenceAfterTenQuietSeconds(t *testing.T) {
	for story, want := range map[string][]int{
		"xxxxxx.....................": {15, 25},
		"xxxxxx.....x...............": {21},
		"xxxxxx.....z...............": {21},
		"xxxxxx.h...................": nil,
		"x..........................": nil,
	} {
		var m fenceMachine
		var lifts []int
		silence := suspicionDelay
		for i, what := range story {
			r := round{others: 2}
			switch silence += time.Second; what {
			case 'x':
				r.silent = 2
			case 'z':
				r.took = time.Minute
			case 'h':
				silence = 0
			}
			if r.leaderSilence = silence; m.handleRound(r) == liftFence {
				lifts = append(lifts, i)
			}
		}
		assert.Equal(t, want, lifts, story)
	}
}
