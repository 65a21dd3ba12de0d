package nodeagent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// shown returns the evidence of some other nodes, of which some are silent.
func shown(others, silent int) []evidence {
	all := make([]evidence, others)
	for i := range silent {
		all[i].isEngineGone = true
	}
	return all
}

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
	timesOut := func(timeout time.Duration) round { return round{took: timeout, others: shown(2, 2)} }
	hasNoRoute := func(time.Duration) round { return round{others: shown(2, 2)} }
	isNotReached := func(timeout time.Duration) round { // it can connect out
		return round{took: timeout*2/3 + time.Millisecond, others: []evidence{{agent: &wire.Probed{Gone: true}}}}
	}
	for after := time.Second; after <= time.Minute; after += time.Second {
		for _, next := range []func(time.Duration) round{timesOut, hasNoRoute, isNotReached} {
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
			at := fencedAfter(time.Minute, func(time.Duration) round { return round{others: shown(others, silent)} })
			assert.Equal(t, silent >= fewestSilent, at > 0, "%d of %d are silent", silent, others)
		}
	}
}

func TestAFrozenAgentDoesNotFence(t *testing.T) {
	assert.Zero(t, fencedAfter(time.Minute, func(time.Duration) round { return round{took: 10 * time.Second, others: shown(2, 2)} }))

	isFrozen := false // for just as long as a probe may take, in every other round
	assert.Zero(t, fencedAfter(time.Minute, func(timeout time.Duration) round {
		if isFrozen = !isFrozen; isFrozen {
			return round{took: timeout, others: shown(2, 2)}
		}
		return round{others: shown(2, 0)}
	}))
}

func TestAFrozenEngineIsOnlyFencedIfItsNodeIsCutOffToo(t *testing.T) {
	for _, isCutOff := range []bool{false, true} {
		other := evidence{agent: &wire.Probed{Gone: true}, isEngineGone: isCutOff}
		at := fencedAfter(time.Minute, func(timeout time.Duration) round {
			return round{took: timeout, others: []evidence{other, other}, isEngineSilent: true}
		})
		assert.Equal(t, isCutOff, at > 0)
	}
}

func TestRoundsFromBeforeAHeartbeatDontCount(t *testing.T) {
	m, silent := fenceMachine{}, round{others: shown(2, 2), leaderSilence: time.Minute}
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
			r := round{others: shown(2, 0)}
			switch silence += time.Second; what {
			case 'x':
				r.others = shown(2, 2)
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

func TestWhatShowsThatAnotherNodeReachesThisOne(t *testing.T) {
	reached, gone := &wire.Probed{}, &wire.Probed{Gone: true}
	for name, c := range map[string]struct {
		evidence
		want bool
	}{
		"its agent reaches our engine":            {evidence{agent: reached}, true},
		"the same, while its own engine is down":  {evidence{agent: reached, isEngineGone: true}, true},
		"its engine answers, but not its agent":   {evidence{}, true},
		"we can't connect out, but it replicates": {evidence{isEngineGone: true, replicates: true}, true},
		"we can only connect out":                 {evidence{agent: gone}, false},
		"nothing answers":                         {evidence{isEngineGone: true}, false},
	} {
		assert.Equal(t, c.want, c.reaches(), name)
	}
}

func TestAReplacedNodeIsFencedAtOnceEvenInAMaintenanceWindow(t *testing.T) {
	at := fencedAfter(time.Minute, func(time.Duration) round { return round{others: shown(2, 0), isReplaced: true, isPaused: true} })
	assert.Equal(t, suspicionDelay, at)

	var m fenceMachine
	assert.Equal(t, keepState, m.handleRound(round{isReplaced: true}), "a leader is back, and may be moving vbuckets")
}

func TestANodeThatIsCutOffIsFencedAsSoonAsTheWindowEnds(t *testing.T) {
	rounds := 0
	at := fencedAfter(time.Minute, func(time.Duration) round {
		rounds++
		return round{others: shown(2, 2), isPaused: rounds <= 30}
	})
	assert.Equal(t, suspicionDelay+30*roundInterval, at)
}

// Engines and agents that restart refuse connections at once, so two rounds can be a second apart.
func TestABriefFaultFencesNoNodeThatHasLongHadNoLeader(t *testing.T) {
	rounds := 0
	assert.Zero(t, fencedAfter(time.Minute, func(time.Duration) round {
		if rounds++; rounds > 20 && rounds <= 25 {
			return round{others: shown(2, 2)}
		}
		return round{others: shown(2, 0)}
	}))
}
