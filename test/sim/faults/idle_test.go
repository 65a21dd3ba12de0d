package faults

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// In these stories clients only write when a step says so. Steady writes would hide the cases: they
// complete snapshots, prove that files are recent, and make a replica replace any crashed active.

// runIdleStory runs a story whose lines are steps, or "STEP -> TEXT" if the outcome
// must end with TEXT.
func runIdleStory(t *testing.T, s shape, story string) {
	t.Helper()
	long.Only(t)
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, s, 1, new(counts))
		defer func() { // an engine can't stop cleanly on a full disk
			for _, m := range w.machines {
				w.healDisk(m)
			}
		}()
		for line := range strings.Lines(strings.TrimSpace(story)) {
			steps, expected, _ := strings.Cut(strings.TrimSpace(line), " -> ")
			var outcome string
			for step := range strings.SplitSeq(steps, ", ") {
				outcome = w.idleStep(step)
			}
			require.True(t, strings.HasSuffix(outcome, expected), "%s\nbut got: %s", line, outcome)
		}
		w.recover()
	})
}

// idleStep adds these steps to those of [world.step]:
//
//	idle DURATION         wait without the writes that check the manager's claims
//	write                 make a plain write to each vbucket
//	withhold NODE         the same for its actives, but replicas only get the snapshot markers
//	deliver               let replicas get such writes from now on
//	crash NODE            kill its engine without a last write
//	halt, boot NODE       stop or start its engine and its agent
//	await-poll            wait until the manager has just polled the copies
//	acknowledge           clear the possible losses
func (w *world) idleStep(line string) (outcome string) {
	verb, name, _ := strings.Cut(line, " ")
	c, m := w.newClient(), w.machines[name]
	defer c.close()
	switch verb {
	case "idle":
		d, err := time.ParseDuration(name)
		require.NoError(w.t, err)
		elapse(d)
	case "write":
		for _, at := range w.allVBuckets() {
			require.NoError(w.t, c.write(at, 0))
		}
	case "withhold":
		w.withhold(true)
		for _, at := range slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) != name }) {
			_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: at.vb, Extras: make([]byte, 8), Key: []byte(withheldKey)})
			require.NoError(w.t, err)
		}
		elapse(100 * time.Millisecond)
	case "deliver":
		w.withhold(false)
	case "crash":
		w.crashEngine(m)
	case "halt":
		w.stopEngine(m)
		w.step("kill-agent " + name)
	case "boot":
		w.startEngine(m)
		w.startAgent(m)
	case "await-poll":
		const interval = 2 * time.Second
		elapse(time.Until(time.Now().Truncate(interval).Add(interval + 100*time.Millisecond)))
	case "acknowledge":
		for _, b := range w.status().Buckets {
			_, err := w.manager.AcknowledgeLosses(w.t.Context(), b.Name)
			require.NoError(w.t, err)
		}
	default:
		return w.step(line)
	}
	return ""
}

const withheldKey = "withheld"

func isWithheld(f mcbp.Frame) bool {
	return f.Opcode() == mcbp.OpDCPMutation && bytes.HasSuffix(f.Key(), []byte(withheldKey))
}

// withhold makes the running engines drop the replicated writes of withheldKey, or ends that.
func (w *world) withhold(on bool) {
	for _, m := range w.machines {
		switch engine, isReal := m.engine.(*realEngine); {
		case isReal:
			engine.withholds.Store(on)
		case on:
			var err error
			m.withholds, err = m.faults.Add(fault.Rule{Match: fault.Match{Direction: fault.Received, Where: isWithheld}, Do: fault.Drop{}})
			require.NoError(w.t, err)
		case m.withholds != nil:
			m.withholds.Remove()
		}
	}
}

const allWell = ": all reads, all durable writes"

func threeNodes(bucket string) shape {
	return shape{nodes: 3, replicas: 1, agents: true, declared: []string{bucket}}
}

// One move hangs, so that the rebalance is still running when the others have given n1 new
// replicas.
func TestEphemeralActiveCrashesDuringRebalanceWithWriteInFlight(t *testing.T) {
	runIdleStory(t, threeNodes("orders:ephemeral"), `
		write, idle 6s, drop n1 n2, await-poll, start-rebalance n2, idle 1s
		withhold n1, crash n1, deliver, mend-network, start n1, idle 25s, buckets -> `+allWell)
}

func TestAnEngineRestartsOnAFullDisk(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	const (
		prepare  = "small-disk n1, idle 5s, write, idle 6s\n"
		restart  = "crash n1, fail-disk n1, start n1, idle 8s\n"
		failover = "shearpin failover n1 -> ok\nusable -> true\nlosses -> : 0"
	)
	for name, story := range map[string]string{
		"and there is room again": restart + `
			status -> n1 is up (full); out of sync; no durable writes; advice: no command
			wait 20s, idle 20s, usable -> false
			mend-disk n1, idle 40s, buckets -> ` + allWell,
		"and is restarted with room":      restart + "idle 15s, crash n1, mend-disk n1, start n1, idle 15s, buckets -> " + allWell,
		"and is failed over":              restart + "idle 15s, " + failover,
		"and a new manager fails it over": restart + "stop-manager, idle 10s, start-manager, idle 8s, " + failover,
		"and a new manager finds room":    restart + "stop-manager, idle 10s, mend-disk n1, start-manager, idle 45s, buckets -> " + allWell,
		"and is failed over automatically": "auto after_s=5 rebuild_after_s=1 add_back_after_s=5\n" + restart + `
			idle 15s, buckets -> ` + allWell + `
			mend-disk n1, idle 75s, status -> status: count 0, rebuild pending: false
			buckets -> ` + allWell,
		"and the others are full too": `small-disk n0, small-disk n2, idle 10s, auto after_s=5
			fail-disk n0, fail-disk n2, write, idle 5s
			` + restart + "idle 10s, incidents -> was refused (full)",
		"after a clean stop": `stop n1, fail-disk n1, start n1, idle 10s, buckets -> some reads, some durable writes
			mend-disk n1, idle 15s, buckets -> ` + allWell,
	} {
		t.Run(name, func(t *testing.T) {
			runIdleStory(t, threeNodes("orders"), strings.ReplaceAll(prepare+story, "\n\n", "\n"))
		})
	}
}

func TestCleanStopsRaiseNoAlarm(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	const (
		halt   = "stop-manager, halt n0, halt n1, halt n2\n"
		boot   = "boot n0, start-manager, idle 5s, boot n1, idle 5s, boot n2, idle 12s, losses -> : 0\n"
		reboot = halt + boot
	)
	for name, story := range map[string]string{
		"without writes since the last start": reboot + reboot,
		"one after the other":                 reboot + "halt n2, idle 6s, halt n1, idle 6s, stop-manager, halt n0\n" + boot,
		"with a new manager in between":       reboot + halt + "boot n0, boot n1, start-manager, idle 12s, stop-manager\n" + boot,
		"twice before the peer is back":       reboot + halt + "boot n0, start-manager, idle 12s\n" + reboot,
		"after a crash":                       "crash n0, start n0, idle 15s\n" + reboot,
		"after a promotion inside a snapshot": `kill-agent n1, kill-agent n2, write, withhold n0, start-agent n1, start-agent n2, idle 12s
			crash n0, deliver, idle 8s, shearpin failover n0 --allow-unsafe -> ok
			idle 12s, acknowledge
			` + reboot + reboot,
		"without replicas": "shearpin failover n0 -> ok\nidle 12s\n" + reboot + reboot,
		"beside a node without actives": `stop n0, wipe n0, start n0, idle 15s
			stop without-actives, start n0, idle 15s
			` + reboot + reboot,
	} {
		t.Run(name, func(t *testing.T) { runIdleStory(t, threeNodes("orders"), "write, idle 12s\n"+story+"usable -> true") })
	}
}

// No manager has seen the writes that the older files lack, so only the late peers can reveal them.
func TestOutdatedFilesAreDetectedEvenIfPeersBootLater(t *testing.T) {
	runIdleStory(t, threeNodes("orders"), `
		write, idle 12s, stop n0, save n0, start n0, idle 12s, stop-manager, write, idle 6s, halt n0, halt n1, halt n2, restore n0
		boot n0, start-manager, idle 12s, boot n1, boot n2, idle 15s, usable -> true`)
}

// Neither a manager nor a replica has seen the writes that the older files lack.
func TestOutdatedFilesAreDetectedWithoutReplicas(t *testing.T) {
	runIdleStory(t, threeNodes("orders"), `
		write, idle 12s, shearpin failover n1 -> ok
		idle 12s, stop n0, save n0, start n0, idle 12s, stop-manager, write, idle 6s, stop n0, restore n0
		start n0, start-manager, idle 15s, buckets -> a possible loss`)
}

func TestMachineLostInPowerFailureNeedsUnsafeFailover(t *testing.T) {
	t.Parallel()
	for replicas := 1; replicas <= 2; replicas++ {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			runIdleStory(t, shape{nodes: 3, replicas: replicas, agents: true, declared: []string{"orders"}}, `
				auto after_s=5, write, idle 12s, stop-manager, crash n0, crash n1, crash n2, halt n0, halt n1, halt n2
				boot n0, boot n1, start-manager, idle 25s, usable -> false
				status -> advice: shearpin failover n2 --allow-unsafe --check
				shearpin failover n2 --allow-unsafe -> ok
				idle 5s, shearpin rebalance -> ok
				idle 5s, buckets -> `+allWell+", a possible loss")
		})
	}
}
