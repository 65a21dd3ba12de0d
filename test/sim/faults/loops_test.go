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

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/race"
)

// This file has two faults of an engine that answers most of the time: it crashes soon after each
// start, or it stops writing to disk. diagnoses_test.go judges what the manager makes of them.

// destabilise carries out the steps for those faults. A RANGE is a duration, or two with a hyphen.
//
//	loop RANGE RANGE DURATION NODE   crash its engine, and keep doing so until the step start, stop or kill.
//	                                 The ranges are its uptimes and its downtimes. The duration is added to each read of a warm-up
//	stop-flusher NODE                its engine writes nothing to disk until it restarts
//	endure DURATION                  like wait, but check each second that failovers come in time
//	rescue NODE                      follow the advice for a stopped flusher, and only then restart the engine
//
// [world.replaceStore] has further steps.
func (w *world) destabilise(words []string) (outcome string) {
	m := w.machines[words[len(words)-1]]
	switch words[0] {
	case "loop":
		w.beginLoop(m, w.parseRange(words[1]), w.parseRange(words[2]), w.parseRange(words[3]).most)
	case "stop-flusher":
		w.stopFlusher(m)
	case "endure":
		w.endure(w.parseRange(words[1]).most)
	case "rescue":
		return w.rescue(m)
	default:
		return w.replaceStore(words)
	}
	return ""
}

type durationRange struct{ least, most time.Duration }

func (w *world) parseRange(text string) durationRange {
	var ends []time.Duration
	for word := range strings.SplitSeq(text, "-") {
		d, err := time.ParseDuration(word)
		require.NoError(w.t, err)
		ends = append(ends, d)
	}
	return durationRange{ends[0], ends[len(ends)-1]}
}

func (r durationRange) draw(rng *rand.Rand) time.Duration {
	return r.least + time.Duration(rng.Int64N(int64(r.most-r.least)+1))
}

// crashLoop restarts an engine and crashes it again, in a goroutine of its own, while the story
// goes on.
type crashLoop struct {
	uptime, downtime durationRange
	// slowReads prolongs the warm-ups. It may be nil.
	slowReads *fault.Fault
	// Closing cured ends the goroutine. It then sends the running engine on the channel left, or
	// nil if the engine is down.
	cured chan struct{}
	left  chan engine

	mu      sync.Mutex
	crashes []time.Time
}

// diskLag is how long before each crash the disk of an embedded engine stalls, so that the crash
// loses changes.
const diskLag = 300 * time.Millisecond

func (w *world) beginLoop(m *machine, uptime, downtime durationRange, readDelay time.Duration) {
	w.killEngine(m)
	l := &crashLoop{uptime: uptime, downtime: downtime, cured: make(chan struct{}), left: make(chan engine, 1)}
	if readDelay > 0 {
		var err error
		l.slowReads, err = m.faults.Add(fault.Rule{Do: fault.SlowDisk{For: readDelay, Kinds: []kvnode.DiskKind{kvnode.DiskRead}}})
		require.NoError(w.t, err)
	}
	m.loop = l
	m.starts++
	rng := rand.New(rand.NewPCG(w.rng.Uint64(), 0))
	go func() {
		var running engine
		defer func() { l.left <- running }()
		for l.lasts(downtime.draw(rng)) {
			running = w.launchEngine(m)
			life := uptime.draw(rng)
			if !l.lasts(life - min(life, diskLag)) {
				return
			}
			if embedded, ok := running.(*kvnode.Node); ok {
				embedded.SetDiskRate(kvnode.DiskStalled)
			}
			if !l.lasts(min(life, diskLag)) {
				return
			}
			w.crash(m, running)
			running = nil
			l.mu.Lock()
			l.crashes = append(l.crashes, time.Now())
			l.mu.Unlock()
		}
	}()
}

// lasts waits for the duration d. It returns false as soon as the loop is cured.
func (l *crashLoop) lasts(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-l.cured:
		return false
	}
}

// crashesSince returns the times of the crashes after t. A nil loop has none.
func (l *crashLoop) crashesSince(t time.Time) []time.Time {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.crashes), func(at time.Time) bool { return !at.After(t) })
}

// endLoop ends the crash loop of a machine, if it has one. The engine stays as it is at that
// moment, which may be up or down.
func (w *world) endLoop(m *machine) {
	if l := m.loop; l != nil {
		close(l.cured)
		m.engine, m.loop = <-l.left, nil
		m.setDiskRate(m.diskRate.Load()) // the disk may have been stalled for the next crash
		if l.slowReads != nil {
			l.slowReads.Remove()
		}
	}
}

func (w *world) stopFlusher(m *machine) {
	needs.That(w.t, *program == "", "embedded nodes, whose disks can be stalled")
	m.engine.(*kvnode.Node).SetDiskRate(kvnode.DiskStalled)
	m.flusherHasStopped = true
	m.followStall()
}

// followStall updates m.stall. Call it after each change to the disk.
func (m *machine) followStall() {
	isStalled := m.flusherHasStopped || m.diskFails || m.diskRate.Load() == kvnode.DiskStalled
	switch wasStalled := m.stall.until.Equal(endOfTime); {
	case isStalled && !wasStalled:
		m.stall = period{time.Now(), endOfTime}
	case wasStalled && !isStalled:
		m.stall.until = time.Now()
	}
}

// rescue does what the status advises for a node whose flusher has stopped. Then it crashes the
// engine, because a clean stop would have to wait for the flusher.
func (w *world) rescue(m *machine) (outcome string) {
	for range 2 { // a node that is failed over in some buckets has to be added back first
		if w.hasCopies(m.name) {
			outcome = w.followAdvice()
		}
	}
	// Another node's active may have restarted with a durable write that waits for this disk.
	// Without the node, that active would lose the write, so the handover is rightly refused.
	isAwaited := slices.ContainsFunc(w.status().Buckets, func(b rebalance.BucketStatus) bool { return b.Map.AwaitingDisk[m.name] > 0 })
	if isAwaited && strings.HasSuffix(outcome, ": refused") {
		w.counts.events.add("handovers from a stopped flusher refused after a second fault")
	} else if w.hasCopies(m.name) {
		w.accusef("the advice has left copies on %s, whose flusher has stopped (%s): %s", m.name, outcome, w.statusJSON())
	}
	w.counts.claims.add("advice saves what a stopped flusher hasn't written")
	w.step("crash " + m.name)
	w.step("start " + m.name)
	return outcome
}

func (w *world) hasCopies(node string) bool {
	return slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return w.chainOf(at).Contains(node) })
}

func TestRandomLoops(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomLoops)
}

// randomLoops gives machine A a crash loop, a stopped flusher, or outages that only resemble a
// crash loop. Most stories combine that with an operation, or with a fault of machine B or of the
// manager.
func randomLoops(rng *rand.Rand) (s shape, story []string, single bool) {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	s = shape{nodes: 3 + rng.IntN(3), replicas: oneOf(rng, 1, 1, 2), agents: true, units: true}
	s.declared = oneOf(rng, []string{firstBucket}, []string{firstBucket}, []string{firstBucket, "carts:ephemeral"}, randomBuckets(rng))
	steps := "auto rebuild_after_s=" + pick("1", "10") + " max_nodes=" + pick("1", "2") + " " +
		pick("add_back_after_s=3 hand_over=true", "add_back_after_s=30 hand_over=true", "add_back_after_s=-1")
	switch kind := rng.IntN(6); {
	case kind == 0:
		steps += " after_s=15, " + randomControl(rng)
	case kind == 1 && *program == "":
		steps += " after_s=15 disk_period_s=" + pick("-1", "-1", "20", "90") + ", " + randomStall(rng)
	default:
		steps += " after_s=" + pick("5", "15", "15", "30") + ", " + randomCrashes(rng)
	}
	order := rng.Perm(s.nodes)
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "B", fmt.Sprint("n", order[1]))
	return s, strings.Split(roles.Replace(steps), ", "), false
}

// randomLoop returns a step that begins a crash loop. systemd restarts an engine after a second. A
// restart within milliseconds is too quick for the manager to find a connection refused.
func randomLoop(rng *rand.Rand, node string) string {
	uptime := oneOf(rng, "50ms-900ms", "1s-3s", "1s-3s", "100ms-10s", "5s-20s", "20s-40s")
	downtime := oneOf(rng, "1s", "1s", "0s", "0s-300ms", "0s-4s")
	return fmt.Sprintf("loop %s %s %s %s", uptime, downtime, oneOf(rng, "0s", "0s", "400ms"), node)
}

func randomCrashes(rng *rand.Rand) string {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	moment := func() string { return fmt.Sprintf("endure %dms", 1+rng.IntN(30_000)) }
	loop := randomLoop(rng, "A")
	return pick(
		loop,
		loop,
		loop+", "+moment()+", start A",
		loop+", endure 1m, start A, "+moment()+", "+randomLoop(rng, "A"), // it may be returning
		loop+", "+moment()+", "+randomLoop(rng, "B"),
		loop+", "+moment()+", "+pick("kill B", "kill B, kill-agent B", "freeze B", "kill B, start B"),
		"kill B, "+moment()+", "+loop+pick("", ", "+moment()+", start B"),
		loop+", "+moment()+", stop-manager, start-manager",
		loop+", "+moment()+", "+pick("cut A", "cut B", "cut A B", "drop manager A", "drop B A")+", "+moment()+", mend-network",
		fmt.Sprintf("start-rebalance %s, wait %dms, %s", pick("A", "B"), 1+rng.IntN(600), loop),
		loop+", "+moment()+", start-rebalance "+pick("A", "B"),
		loop+", "+moment()+", "+pick("announce B", "ask B 30s")+", shut-down B, "+moment()+", boot B",
		loop+", "+moment()+", shut-down A, wait 3s, boot A"+pick("", ", "+loop),
	) + ", endure 3m, " + pick("advice, start A", "start A") + ", settle"
}

// randomControl returns outages that are no crash loop, and are each too short for a failover.
func randomControl(rng *rand.Rand) string {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	kind, times := rng.IntN(3), 4+rng.IntN(6)
	if kind == 0 {
		times = 1 + rng.IntN(2)
	}
	steps := ""
	for range times {
		restart := ", wait " + pick("0s", "0s", "100ms", "1s", "3s") + ", start A, endure " + pick("300ms", "2s", "2s", "10s")
		steps += []string{
			"kill A" + restart,
			"stop A" + restart,
			pick("cut A", "drop manager A") + ", endure " + pick("2s", "7s") + ", mend-network, endure " + pick("4s", "9s"),
		}[kind] + ", "
	}
	return steps + "endure 1m, settle"
}

func randomStall(rng *rand.Rand) string {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	return fmt.Sprintf("stop-flusher A, endure %ds, ", 1+rng.IntN(70)) + pick(
		"endure 2m, rescue A",
		"stop-manager, start-manager, endure 2m, rescue A",
		pick("kill B, start B", "cut B, endure 8s, join B", "shut-down B, wait 3s, boot B")+", endure 2m, rescue A",
		pick("kill B", randomLoop(rng, "B"), "stop-flusher B", "start-rebalance B")+", endure 2m, crash A, start A, kill B, start B",
		"crash A, start A",
		"disk-rate 0 A", // the disk was only slow
	) + ", endure 1m, settle"
}
