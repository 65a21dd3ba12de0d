package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// This file judges the rule that what is known to be wrong gets no actives: neither an unreadable
// copy, nor a node whose clock is wrong. The rule must not take other vbuckets offline.

// clockHandoverTime is how long a running node may keep its actives after its clock has jumped.
const clockHandoverTime = 18 * time.Second

// engineClocks has the clocks of the embedded engines that are wrong, by node.
type engineClocks struct{ wrong sync.Map }

// wrongClock is how far a clock is ahead, and from when its node must serve no active.
type wrongClock struct {
	ahead    time.Duration
	deadline time.Time
}

func (e *engineClocks) of(node string) wrongClock {
	value, _ := e.wrong.Load(node)
	clock, _ := value.(wrongClock)
	return clock
}

// now returns the clock of a node's engine.
func (e *engineClocks) now(node string) func() time.Time {
	return func() time.Time { return time.Now().Add(e.of(node).ahead) }
}

// setEngineClock carries out the step "engine-clock DURATION NODE".
func (w *world) setEngineClock(duration, node string) {
	ahead, err := time.ParseDuration(duration)
	require.NoError(w.t, err)
	clock := wrongClock{ahead, time.Now()}
	if w.machines[node].engine != nil {
		clock.deadline = clock.deadline.Add(clockHandoverTime)
	}
	w.around.engines.wrong.Store(node, clock)
}

// checkClocks accuses the manager if a node with a wrong clock serves an active.
func (w *world) checkClocks() {
	for _, at := range w.allVBuckets() {
		node := w.activeOf(at)
		if clock := w.around.engines.of(node); clock.ahead != 0 && time.Now().After(clock.deadline) {
			c := w.newClient()
			if c.reads(at) && w.activeOf(at) == node {
				w.accusef("%s serves vb %d of %s, although its clock is off by %v", node, at.vb, at.bucket, clock.ahead)
			}
			c.close()
		}
	}
}

// checkPromotions accuses a failover that has made an unreadable copy active without consent.
func (w *world) checkPromotions(report *rebalance.FailoverReport, before map[vbucket]vbmap.Chain) {
	d := w.damaged
	if d == nil || d.unreadable == "" || report.AllowUnsafe || before[d.at].Active() == d.unreadable {
		return
	}
	for _, b := range report.Buckets {
		if b.Name == d.at.bucket && b.Promoted[d.at.vb] == d.unreadable && slices.Contains(b.InDoubt, d.at.vb) {
			w.accusef("the failover of %v has promoted the unreadable copy of vb %d on %s", report.Nodes, d.at.vb, d.unreadable)
		}
	}
}

// checkOthersServe carries out the step "others-serve": only the damaged vbucket may be offline.
func (w *world) checkOthersServe() {
	for _, at := range w.unusable() {
		if !w.isDamaged(at.bucket, at.vb) {
			w.accusef("needless outage: vb %d of %s, with the chain %q", at.vb, at.bucket, w.chainOf(at))
		}
	}
}

// checkWholeAgain carries out the step "whole-again": the cluster must heal without an operator.
func (w *world) checkWholeAgain() {
	w.await("the return of all nodes", time.Second, func() bool {
		status := w.status()
		isOut := func(m rebalance.Member) bool { return m.Membership != rebalance.Active }
		return !slices.ContainsFunc(status.Members, isOut) && len(status.Returns)+len(status.Failbacks) == 0 && len(w.unusable()) == 0
	})
	// While clients write, a crash may leave the unreadable copy as the only one with a durable
	// write.
	if d := w.damaged; d != nil && w.activeOf(d.at) == d.unreadable && w.quiet.Load() {
		w.accusef("the unreadable copy on %s is active", d.unreadable)
	}
}

func TestRandomWrongCopies(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, func(rng *rand.Rand) (shape, []string, bool) {
		s := shape{nodes: 3 + rng.IntN(2), replicas: 1, agents: true, verifies: true, declared: []string{firstBucket}}
		loss := oneOf(rng, "kill N, wait 20s", "clients off, wait 3s, crash N, wait 20s", "freeze N, wait 25s", "shut-down N, wait 130s")
		meanwhile := oneOf(rng, "wait 5s", "stop-manager, start-manager, wait 15s")
		steps := "damage unreadable 1 N, forced, AUTO, " + loss + ", others-serve, " + meanwhile + ", thaw N, boot N, whole-again"
		return s, storyOf(rng, s, steps), false
	})
}

func TestRandomWrongClocks(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	if *program != "" { // only the clocks of embedded engines can be set
		return
	}
	tellRandom(t, func(rng *rand.Rand) (shape, []string, bool) {
		s := shape{nodes: 3 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: true, declared: []string{firstBucket}}
		set := "engine-clock " + oneOf(rng, "2h", "-2h", "5m") + " N"
		fault := oneOf(rng,
			"stop N, "+set+", start N", "kill N, "+set+", start N", "kill N, wait 20s, "+set+", start N", "shut-down N, "+set+", boot N",
			"stop-manager, kill N, "+set+", start N, start-manager", "engine-clock -2h N")
		return s, storyOf(rng, s, "AUTO, "+fault+", wait 20s, others-serve, wait 10s, engine-clock 0s N, whole-again"), false
	})
}

// storyOf splits steps, and replaces N with a random node and AUTO with the step that turns healing
// on.
func storyOf(rng *rand.Rand, s shape, steps string) []string {
	const auto = "auto after_s=5 rebuild_after_s=1 add_back_after_s=3 hand_over=true"
	return strings.Split(strings.NewReplacer("AUTO", auto, "N", fmt.Sprint("n", rng.IntN(s.nodes))).Replace(steps), ", ")
}
