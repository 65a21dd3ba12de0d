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

// This file chooses the next step for each marked node, or releases the node. "One reboot, from
// start to end" in the package documentation describes the steps, and "Clean stops" explains the
// terms.

const (
	// mapPollTime is how long clients get to fetch the map without the node. SDKs poll every 2.5 s.
	mapPollTime = 3 * time.Second
	// releaseTime is the time before a stop's deadline that is reserved for sending the final
	// answer.
	releaseTime = time.Second
	// windDownTime is the time before a stop's deadline at which the moves are interrupted, or no
	// longer begin. It leaves time for the last moves to end, and for the failover, mapPollTime and
	// the final answer.
	windDownTime = 8 * time.Second
)

// turnOutcome says whether a node keeps its turn to stop once it has been given its final answer.
// The turn is recorded in the store as the node's stored stop, so giving the answer also updates
// that record.
type turnOutcome int

const (
	turnGivenUp turnOutcome = iota // the stored stop is deleted
	turnKept                       // the stop is stored, so that the node gets time for a restart
	turnUnused                     // the call never had the turn, so the store isn't changed
)

// release is the final answer to a marked node.
type release struct {
	node node
	// problem says why the node hasn't left all its buckets, or why it shouldn't stop. It is nil if
	// the call has succeeded.
	problem error
	turn    turnOutcome
	// isRepeated means that the call has been answered before, perhaps by another leader. Its
	// problem is then not recorded as an incident again.
	isRepeated bool
}

// record updates the node's stored stop, and reports a problem as an incident.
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

// offerHandover advances the stops of all marked nodes. The stop with the earliest deadline is
// considered first, so it gets the turn if the turn is free.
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

// advanceStop offers the next step for a marked node, lets it wait, or releases it.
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
		// The wait for the disks has a timeout, but that timeout may be too long for this call,
		// because an earlier call with a later deadline may have begun the wait.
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

// awaitStep holds back other steps while a step of a handover is running. If mustAbort is set, the
// running step is interrupted too.
func (d *decision) awaitStep(mustAbort bool) {
	d.awaitsStop = true
	if mustAbort {
		d.stopsHealing = true
	}
}

// mayBeSpared reports whether n needs a verdict on whether it may stop, and can still get a
// favourable one. That requires that there is no objection to the stop, and that there is time to
// wait for the other nodes' disks.
func (d *decision) mayBeSpared(n node, progress *stopProgress) bool {
	return n.needsVerdict() && d.timeLeft(n) > windDownTime/2 && d.objection(n, progress) == nil
}

// releaseOnceOut releases a node that has been failed over, as soon as clients have had time to
// fetch the map without it. If the deadline comes first, the node is released just before the
// deadline.
func (d *decision) releaseOnceOut(n node, progress *stopProgress) {
	haveClientsPolled := d.At.Sub(progress.endedAt) >= mapPollTime
	isOutOfTime := d.timeLeft(n) <= releaseTime
	if haveClientsPolled || isOutOfTime {
		d.release(n, nil)
	}
}

func (f *facts) timeLeft(n node) time.Duration { return n.Machine.Stop.Deadline.Sub(f.At) }

// awaitTurn handles a certain or advisory stop whose moves aren't running. It begins the handover
// if it can. Otherwise it lets the stop wait, or releases the node if no handover is possible.
func (d *decision) awaitTurn(n node, progress *stopProgress) {
	refusal := d.handoverRefusal(n)
	// If handovers were turned off while moves are running, the node has to wait for those moves.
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

// beginHandover offers the first step of a handover, and returns nil. If the stop has to wait, it
// returns the reason instead.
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

// offerLeave offers the step that follows the moves of a certain or advisory stop. That is the
// failover, or first the wait for the disks if the stop needs a verdict. If the node can't leave
// any bucket, the stop is declined.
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

// offerInTurn gives the turn to the step's node, and offers the step once all automatic steps have
// ended. It also interrupts any running rebalance, which would fail anyway once the node is gone.
func (d *decision) offerInTurn(s *step) {
	d.turns = append(d.turns, s.nodes[0])
	d.stopsRebalance = true
	if d.makeWay() {
		d.offer(s)
	}
}

// decline releases a node that has to stay in its buckets. It first waits for any automatic moves
// to end, because a stop in the middle of a takeover would leave the vbucket without an active.
func (d *decision) decline(n node, why error) {
	if d.makeWay() {
		d.release(n, why)
	}
}

// makeWay clears the way for a stop: it keeps other steps from starting, and interrupts the
// automatic steps that are running. It reports whether all automatic steps have ended.
func (d *decision) makeWay() bool {
	d.awaitsStop = true
	d.stopsHealing = d.stopsHealing || d.isHealing()
	return !d.isHealing()
}

// stopsRun reports whether the running rebalance has to end.
func (d *decision) stopsRun() bool {
	return (d.stopsHealing && d.Run.Automatic()) || (d.stopsRebalance && d.Run != "")
}

// takesPart reports whether a node may have anything to hand over. That is the case if the node is
// an active member that a bucket depends on, or if a running return is about to make it such a
// member.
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

// release gives a node its final answer. If the node is still in some buckets, the answer has a
// problem, and the argument why is its reason: see [facts.whyStillInBuckets].
//
// The node keeps the turn if it has handed over anything, has nothing to hand over, or is being
// stopped by systemd.
func (d *decision) release(n node, why error) {
	endedBeforeItWasSeen := n.Machine.Stop.Deadline.Before(d.memory.stops[n.Name].seenAt)
	r := release{node: n, problem: d.whyStillInBuckets(n.Name, why), isRepeated: n.InRestartWindow && endedBeforeItWasSeen}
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

// hasAnnouncedStop reports whether a node has a mark, and its engine hasn't gone away yet.
func (n node) hasAnnouncedStop() bool { return n.Machine.Stop.ID != "" && !n.Gone() }

// isStopping reports whether a node has announced a stop, or is in its restart window.
func (n node) isStopping() bool { return n.InRestartWindow || n.hasAnnouncedStop() }

// hasRestarted reports whether a node's engine is running, and its agent reports no mark. For a
// node that was stopping, that means that the engine has restarted, or that the stop was called
// off.
func (n node) hasRestarted() bool {
	isEngineRunning := n.State == cluster.NodeUp || n.Starting()
	reportsNoMark := n.Machine.Reported && n.Machine.Stop.ID == ""
	return isEngineRunning && reportsNoMark
}

// stopChanges compares the stored stops with the nodes. The result begun names the nodes whose
// engines were shut down cleanly without a stored stop, usually because nobody asked for a
// handover. Their stops have to be stored now. The result over names the nodes whose stored stops
// can be deleted.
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
