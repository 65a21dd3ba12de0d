package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// stopCleanly carries out the steps of clean stops.
//
//	announce NODE [TIMEOUT]   ask for a handover, without waiting for it
//	ask NODE [TIMEOUT]        the same, as a call for permission
//	shut-down NODE...         announce the stops if necessary, and stop each machine when it is released, unless permission is refused
//	boot NODE...
//
// [world.destabilise] has further steps.
func (w *world) stopCleanly(words []string) (outcome string) {
	switch words[0] {
	case "announce", "ask":
		timeout, err := time.ParseDuration(append(words, "1m")[2])
		require.NoError(w.t, err)
		w.announce(w.machines[words[1]], timeout, words[0] == "ask")
	case "shut-down":
		return w.shutDown(words[1:]...)
	case "boot":
		for _, name := range words[1:] {
			w.startAgent(w.machines[name])
			w.startEngine(w.machines[name])
		}
	default:
		return w.destabilise(words)
	}
	return ""
}

var errNoPermission = errors.New("the machine stays up")

func (w *world) announce(m *machine, timeout time.Duration, asks bool) {
	if m.handover != nil || m.agent == nil || (m.engine == nil && m.loop == nil) {
		return
	}
	agent, result := m.agent, make(chan error, 1)
	m.handover, m.isExpectedBack = result, true
	go func() {
		ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
		defer cancel()
		err := agent.HandOverWith(ctx, rebalance.HandOverOptions{AskPermission: asks})
		if err != nil && asks {
			err = fmt.Errorf("%w: %w", errNoPermission, err)
		}
		result <- err
	}()
}

// shutDown returns the errors of the handovers, one on each line.
func (w *world) shutDown(names ...string) string {
	for _, name := range names {
		w.announce(w.machines[name], time.Minute, false)
	}
	var problems []string
	for left := slices.Clone(names); len(left) > 0; elapse(20 * time.Millisecond) {
		left = slices.DeleteFunc(left, func(name string) bool {
			m := w.machines[name]
			var err error
			if m.handover != nil {
				if len(m.handover) == 0 {
					return false
				}
				if err = <-m.handover; err != nil {
					problems = append(problems, err.Error())
				} else {
					w.counts.events.add("complete handovers")
				}
			}
			m.handover = nil
			if !errors.Is(err, errNoPermission) {
				w.step("stop " + name)
				w.step("kill-agent " + name)
			}
			return true
		})
	}
	if w.damaged != nil {
		w.check() // the node's return could hide that a wrong copy was promoted
	}
	return strings.Join(problems, "\n")
}

func TestRandomStops(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomStops)
}

// randomStops reboots a machine. A fault, or the stop of other machines, falls between two steps of
// its handover or its return.
func randomStops(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: true}
	if rng.IntN(3) == 0 {
		s.declared = randomBuckets(rng)
	}
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	order, all := rng.Perm(s.nodes), strings.Join([]string{"n0", "n1", "n2", "n3"}[:s.nodes], " ")
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "B", fmt.Sprint("n", order[1]), "EVERY", all)
	add := func(steps string) { story = append(story, strings.Split(roles.Replace(steps), ", ")...) }

	add("auto after_s=5 rebuild_after_s=1 add_back_after_s=3 hand_over=true max_nodes=" + pick("1", "1", "2"))
	add("latency " + pick("1ms", "10ms", "40ms")) // so that the moves may outlast a deadline, or the report of another stop
	if rng.IntN(4) == 0 {
		add("want EVERY")
	}
	add("announce A " + pick("1m", "1m", "1m", "12s"))
	rest := "shut-down A"
	if rng.IntN(3) == 0 {
		add("shut-down A, wait " + pick("1ms", "8s") + ", boot A")
		rest = "wait 1s"
	}
	// As in [randomAims], a cut at the trap hides the kill that follows it.
	fault := oneOf(rng, [][2]string{
		{"cut A", "kill A, join A"},
		{"cut A", "kill A, kill-agent A, join A"},
		{"cut A", "kill-agent A, join A, start-agent A"},
		{"cut A", "wait 8s, join A"},
		{"cut B", "kill B, join B, " + pick("start B", "wait 1ms")},
		{"cut B", "wait 8s, join B"},
		{"halt-manager", "stop-manager, start-manager"},
		{"halt-manager", "stop-manager, shut-down A, start-manager"},
		{"halt-manager", "stop-manager, shut-down EVERY, boot EVERY, start-manager"},
		{"announce B", "shut-down B"},
		{"announce B", "shut-down A B"},
		{"announce B", "shut-down EVERY, stop-manager, boot EVERY, start-manager"},
		{"announce B", "shut-down EVERY, boot B, wait 5s, boot EVERY"},
	}...)
	kind := pick(afterWrite, afterWrite, afterChain, afterState, afterMove)
	most := map[string]int{afterWrite: 40, afterChain: 8, afterState: 16, afterMove: 24}[kind]
	add(fmt.Sprintf("aim %s %d %s, spring, %s, %s", kind, 1+rng.IntN(most), fault[0], fault[1], rest))
	add("latency 1ms, " + pick("wait 1s", "wait 20s", "wait 20s", "settle") + ", boot EVERY, settle")
	for i, line := range story {
		story[i] = strings.Replace(line, "announce", pick("announce", "announce", "ask"), 1)
	}
	return s, story, false
}
