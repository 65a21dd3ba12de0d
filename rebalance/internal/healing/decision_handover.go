package healing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file handles the nodes that have asked to stop their engines. For each of them, it chooses
// the next step of the handover, or gives the node its final answer. "One reboot, from start to
// end" in the package documentation describes the steps, and "Clean stops" explains the terms.

const (
	// mapPollTime is how long clients get to fetch the map without the node. SDKs poll every 2.5 s.
	mapPollTime = 3 * time.Second
	// releaseTime is the time before a stop's deadline that is reserved for sending the final
	// answer.
	releaseTime = time.Second
	// windDownTime is how long before a stop's deadline the node stops moving its actives to other
	// nodes. Running moves are then interrupted, and no new ones begin. That leaves time for the
	// last moves to end, for the node's failover, for clients to fetch the new map, and for the
	// final answer.
	windDownTime = 8 * time.Second
)

// turnOutcome says whether a node still counts as stopping once the leader has answered its request
// to stop the engine. While it does, the store has a [catalog.CleanStop] for it, and other nodes
// that want to stop have to wait.
type turnOutcome int

const (
	turnGivenUp turnOutcome = iota // the stored stop is deleted
	turnKept                       // the stop is stored, so that the node gets time for a restart
	turnUnused                     // the call never had the turn, so the store isn't changed
)

// release is the leader's final answer to a node that has asked to stop its engine.
type release struct {
	node node
	// problem says why the node hasn't left all its buckets, or why it shouldn't stop. It is nil if
	// the handover has succeeded, and the engine may stop.
	problem error
	turn    turnOutcome
	// isRepeated means that this request to stop has been answered before, perhaps by another
	// leader. If the answer has a problem, that problem is then not recorded as an incident again.
	isRepeated bool
}

// record stores the outcome of a node's request to stop its engine. It updates whether the node
// counts as stopping, and adds an incident if there is a new problem.
func (r release) record(h *catalog.Healing, at time.Time) {
	switch r.turn {
	case turnKept:
		h.SetStop(r.node.Name, at)
	case turnGivenUp:
		h.EndStop(r.node.Name)
	case turnUnused: // any stored stop belongs to another call, and stays as it is
	}
	if r.problem != nil && !r.isRepeated {
		h.AddDeclined(r.node.Name, at, r.problem.Error())
	}
}

func handsOver(s cluster.AutoFailoverSettings) bool {
	return addsBack(s) && s.HandOver != nil && *s.HandOver
}

var errNoTime = errors.New("the deadline is too close")

// offerHandover advances the handover of each node that has asked to stop. Only one node may hand
// over at a time. The node with the earliest deadline is considered first, so it goes ahead unless
// another node has already begun.
func (d *decision) offerHandover() {
	for _, n := range d.Marked {
		if n.asksPermission() && d.memory.stops[n.Name].hasTurn() {
			d.turns = append(d.turns, n.Name)
		}
	}
	byDeadline := func(a, b node) int { return a.Machine.Stop.Deadline.Compare(b.Machine.Stop.Deadline) }
	for _, n := range slices.SortedStableFunc(slices.Values(d.Marked), byDeadline) {
		d.advanceStop(n, d.memory.stops[n.Name])
	}
}

// advanceStop decides what happens next for a node that has asked to stop. It offers the next step
// of the node's handover, lets the node wait, or gives it its final answer.
func (d *decision) advanceStop(n node, progress *stopProgress) {
	if n.asksPermission() && !progress.phase.isDecided() {
		d.advancePermission(n, progress)
		return
	}
	hasTime := d.timeLeft(n) > windDownTime
	switch progress.phase {
	case stopWaiting:
		d.awaitTurn(n, progress)
	case stopMoving:
		mustAbort := d.handoverRefusal(n) != nil || !hasTime
		d.awaitStep(mustAbort)
	case stopPersisting:
		// We are waiting for the other nodes to write their changes to disk. Abort the wait if the
		// stop can no longer be declared safe. The wait's own timeout isn't enough, because the
		// node may since have sent a request with an earlier deadline.
		mustAbort := !d.mayBeSpared(n, progress)
		d.awaitStep(mustAbort)
	case stopPreempted, stopMoved:
		if progress.phase == stopPreempted && hasTime {
			d.awaitTurn(n, progress)
		} else {
			d.offerLeave(n, progress)
		}
	case stopLeaving, stopReleasing:
		isRefusedPermission := n.asksPermission() && !progress.hasTurn()
		if !isRefusedPermission {
			d.awaitsStop = true
		}
	case stopLeft:
		d.releaseOnceOut(n, progress)
	case stopFailed:
		d.decline(n, progress.err)
	case stopUndelivered:
		again := progress.release
		again.node, again.isRepeated = n, true
		d.sendVerdict(again)
	case stopReleased: // nothing is left to do until the mark disappears
	}
}

// awaitStep keeps other work from starting while a running [step] prepares a node to stop its
// engine. If mustAbort is set, awaitStep also has the step interrupted.
func (d *decision) awaitStep(mustAbort bool) {
	d.awaitsStop = true
	if mustAbort {
		d.stopsHealing = true
	}
}

// mayBeSpared reports whether a node has asked if it can safely stop its engine, and the answer can
// still be yes. That requires enough time for the other nodes to write their changes to disk.
func (d *decision) mayBeSpared(n node, progress *stopProgress) bool {
	return n.needsVerdict() && d.timeLeft(n) > windDownTime/2 && d.objection(n, progress) == nil
}

// releaseOnceOut lets a failed-over node stop its engine as soon as clients have had time to fetch
// the new map. It does so earlier if the node's request to stop is about to time out.
func (d *decision) releaseOnceOut(n node, progress *stopProgress) {
	haveClientsPolled := d.At.Sub(progress.endedAt) >= mapPollTime
	isOutOfTime := d.timeLeft(n) <= releaseTime
	if haveClientsPolled || isOutOfTime {
		d.release(n, nil)
	}
}

func (f *facts) timeLeft(n node) time.Duration { return n.Machine.Stop.Deadline.Sub(f.At) }

// awaitTurn handles a node that is about to stop its engine, and whose actives aren't being moved
// at the moment. It starts to move them, makes the node wait, or tells the node why they can't be
// moved.
//
// Nodes that ask for permission to stop are handled by [decision.advancePermission] instead.
func (d *decision) awaitTurn(n node, progress *stopProgress) {
	refusal := d.handoverRefusal(n)
	// If handovers are disabled, the node can stop at once. But if they were disabled in the middle
	// of a handover, the node must wait for the running moves to end.
	areHandoversOff := !handsOver(d.Settings) && d.Run != rebalancer.Handover
	switch {
	case areHandoversOff, !d.takesPart(n.Name):
		d.release(n, refusal)
	case d.timeLeft(n) <= 0: // nobody waits for the answer, so there is no point in stopping other work
		d.release(n, cmp.Or(refusal, progress.err, errors.New("the call has ended before the handover began")))
	case refusal != nil:
		d.decline(n, refusal)
	case d.timeLeft(n) <= windDownTime:
		d.decline(n, cmp.Or(progress.err, errNoTime))
	default:
		d.queued[n.Name] = d.beginHandover(n, progress)
	}
}

// beginHandover proposes the first [step] in moving a stopping node's vbuckets to other nodes, and
// returns nil. If the node has to wait, it returns the reason instead.
func (d *decision) beginHandover(n node, progress *stopProgress) error {
	recovery := d.recovery(n)
	if blockage := d.blockage(n); blockage != nil {
		return blockage
	}
	if recovery != nil && d.canSpareTime(n, progress) {
		return recovery
	}
	switch order := d.handoverOrder(n.Name); {
	case len(order.Buckets) > 0:
		d.offerInTurn(&step{kind: handoverStep, nodes: []string{n.Name}, order: order})
	case recovery != nil && !d.canLeave(n.Name):
		return recovery
	default:
		d.offerLeave(n, progress)
	}
	return nil
}

// offerLeave proposes the failover of a stopping node whose actives have been moved away. If
// [decision.mayBeSpared] is true, a [persistStep] comes first. If no bucket allows the failover,
// the node is told why.
//
// Nodes that ask for permission to stop are handled by [decision.advancePermission] instead.
func (d *decision) offerLeave(n node, progress *stopProgress) {
	refusal := cmp.Or(d.handoverRefusal(n), d.blockage(n))
	switch {
	case refusal != nil || !d.canLeave(n.Name):
		d.decline(n, refusal)
	case d.mayBeSpared(n, progress) && !progress.hasAwaitedDisks:
		d.offerInTurn(&step{kind: persistStep, nodes: []string{n.Name}})
	default:
		d.offerInTurn(&step{kind: leaveStep, nodes: []string{n.Name}, hasAwaitedDisks: progress.hasAwaitedDisks})
	}
}

// offerInTurn passes a [step] that prepares a node's stop to [decision.offer], and makes all other
// stopping nodes wait for that node.
//
// It interrupts any running rebalance, which would fail anyway once the node is gone. It also
// interrupts the manager's automatic work, and holds the step back until that work has ended.
func (d *decision) offerInTurn(s *step) {
	d.turns = append(d.turns, s.nodes[0])
	d.stopsRebalance = true
	if d.makeWay() {
		d.offer(s)
	}
}

// decline tells a stopping node that its vbuckets can't all be handed over. The engine may stop
// anyway once it has an answer, and a stop in the middle of a takeover would leave the vbucket
// without an active. So decline interrupts any automatic moves, and only answers once they have
// ended.
func (d *decision) decline(n node, why error) {
	if d.makeWay() {
		d.release(n, why)
	}
}

// makeWay gives a node's stop priority over other work. It keeps unrelated steps from starting, and
// interrupts those that the manager is running on its own initiative. It returns true once none of
// these is running.
func (d *decision) makeWay() bool {
	d.awaitsStop = true
	d.stopsHealing = d.stopsHealing || d.isHealing()
	return !d.isHealing()
}

// stopsRun reports whether the running rebalance has to end.
func (d *decision) stopsRun() bool {
	return (d.stopsHealing && d.Run.Automatic()) || (d.stopsRebalance && d.Run != "")
}

// takesPart reports whether a stopping node may have vbuckets to hand over. A failed-over node
// doesn't count, unless a running [returnStep] is moving vbuckets back to it.
func (d *decision) takesPart(name string) bool {
	isActiveInABucket := !slices.Contains(d.FailedOver, name) && d.bucketsOf(name) != nil
	return isActiveInABucket || d.memory.isRunning(returnStep, name)
}

func (f *facts) bucketsOf(name string) []string {
	return namesOf(slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool { return !catalog.Needs(doc, name) }))
}

// isHealing reports whether an automatic step or an automatic rebalance is running.
func (d *decision) isHealing() bool {
	return d.Run.Automatic() || slices.ContainsFunc(slices.Collect(maps.Keys(d.memory.running)), kind.isAutomatic)
}

// release sends the final answer to a node's request to stop its engine. If some buckets still
// depend on the node, the answer reports a problem, with the given error as the reason.
func (d *decision) release(n node, why error) {
	endedBeforeItWasSeen := n.Machine.Stop.Deadline.Before(d.memory.stops[n.Name].seenAt)
	r := release{node: n, problem: d.whyStillInBuckets(n.Name, why), isRepeated: n.InRestartWindow && endedBeforeItWasSeen}
	// Record the node as stopping if no bucket depends on it, if systemd is stopping it, or if it
	// has already given up vbuckets. The record makes other stops wait, and delays an automatic
	// failover so that the node can restart.
	keepsTurn := r.problem == nil || n.Machine.Stop.BySystemd || d.hasMoved(n.Name)
	if keepsTurn {
		r.turn = turnKept
	}
	d.sendVerdict(r)
}

// whyStillInBuckets returns an error that names the buckets that a node hasn't left, or nil if the
// node has left them all. The error gives the argument why as the reason. If why is nil, it gives
// each bucket's own obstacle instead.
func (f *facts) whyStillInBuckets(name string, why error) error {
	buckets := f.bucketsOf(name)
	if buckets == nil {
		return nil
	}
	if why != nil {
		return fmt.Errorf("%s stays in %s: %w", name, advice.Buckets(buckets), why)
	}
	obstacles := f.leaveObstacles(name)
	for i, bucket := range buckets {
		buckets[i] = fmt.Sprintf("in bucket %q: %v", bucket, cmp.Or(obstacles[bucket], errors.New("its failover was refused")))
	}
	return fmt.Errorf("%s stays %s", name, strings.Join(buckets, "; and "))
}

// isUnchecked reports whether this manager has yet to find out the node's state.
func (n node) isUnchecked() bool { return n.State == cluster.NodeUnknown && n.Problem == "" }

// hasAnnouncedStop reports whether a node's agent reports a request to stop the engine, and the
// engine hasn't gone away yet.
func (n node) hasAnnouncedStop() bool { return n.Machine.Stop.ID != "" && !n.Gone() }

// isStopping reports whether a node has asked to stop its engine, or was recorded in the store as
// stopping less than [restartTime] ago.
func (n node) isStopping() bool { return n.InRestartWindow || n.hasAnnouncedStop() }

// hasRestarted reports whether a node's engine is running, and its agent reports no request to stop
// it. For a node that was stopping, that means that the engine has restarted, or that the stop was
// called off.
func (n node) hasRestarted() bool {
	isEngineRunning := n.State == cluster.NodeUp || n.Starting()
	reportsNoMark := n.Machine.Reported && n.Machine.Stop.ID == ""
	return isEngineRunning && reportsNoMark
}

// stopChanges returns the nodes whose [catalog.CleanStop] records have to be added, and those whose
// records have to be removed.
//
// A record is added if an engine was shut down cleanly but has none, usually because nobody told
// the leader in advance. It is removed once the node is back, or is no longer expected back.
func (f *facts) stopChanges() (begun, over []string) {
	for _, s := range f.Stops {
		n := f.member(s.Node)
		isNotExpectedBack := n.Name == ""
		isBack := n.State == cluster.NodeUp && n.hasRestarted()
		if isNotExpectedBack || isBack {
			over = append(over, s.Node)
		}
	}
	hasUnstoredStop := func(n node) bool { return addsBack(f.Settings) && n.WasShutDown && f.StoppedAt(n.Name).IsZero() }
	return f.names(hasUnstoredStop), over
}
