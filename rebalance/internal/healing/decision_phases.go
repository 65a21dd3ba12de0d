package healing

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
)

// This file tracks the preparations for the planned stop of a node's engine. [decision.advanceStop]
// says what happens in each [stopPhase], and only [stopProgress.handle] changes the phase. "One
// reboot, from start to end" in the package documentation describes the steps.

// stopPhase is how far the preparations for stopping a node's engine have come. Normally the node's
// actives move away, the node is failed over, and the leader sends its final answer.
//
// If the node has asked whether stopping is safe, the leader also waits for the other nodes to
// write their changes to disk.
type stopPhase string

const (
	stopWaiting     stopPhase = "waiting"     // no step has begun
	stopMoving      stopPhase = "moving"      // the actives are moving
	stopPreempted   stopPhase = "preempted"   // the moves were interrupted, and may resume
	stopMoved       stopPhase = "moved"       // the moves have ended
	stopPersisting  stopPhase = "persisting"  // the other nodes are writing to their disks
	stopLeaving     stopPhase = "leaving"     // the node is being failed over
	stopLeft        stopPhase = "left"        // clients are fetching the map without the node
	stopFailed      stopPhase = "failed"      // a step has failed
	stopReleasing   stopPhase = "releasing"   // the final answer is on its way
	stopUndelivered stopPhase = "undelivered" // the final answer didn't arrive, and has to be sent again
	stopReleased    stopPhase = "released"    // the final answer has arrived, or repeating it is pointless
)

func (p stopPhase) hasBegun() bool { return p != stopWaiting }

func (p stopPhase) isInStep() bool { return p == stopMoving || p == stopPersisting || p == stopLeaving }

// timeNeeded returns how much time to reserve for finishing the preparations for stopping an
// engine, once this phase is over.
func (p stopPhase) timeNeeded() time.Duration {
	if p == stopWaiting || p == stopMoving || p == stopPreempted {
		return windDownTime
	}
	return 2 * releaseTime // for the failover, and for the release
}

// isDecided reports whether the leader has chosen its final answer to the node's request to stop
// the engine. No further [step] begins for that request.
func (p stopPhase) isDecided() bool {
	return p == stopReleasing || p == stopUndelivered || p == stopReleased
}

// stopEvent is an event that may change a node's [stopPhase].
type stopEvent int

const (
	movesBegan     stopEvent = iota
	movesPostponed           // the step was preempted before its rebalance started
	movesPreempted
	movesEnded
	persistBegan
	persistEnded
	leaveBegan
	leavePreempted
	leaveEnded
	stepFailed
	answerSent
	answerFailed
	answerEnded // the final answer has arrived, or repeating it is pointless
)

// stopTransitions is the state machine of a planned stop. For each event, it lists the phases in
// which the event applies, and the phase that follows. In any other phase, the event is ignored.
//
// Some work can end while the phase is still [stopWaiting], because it was started for an earlier
// request to stop the same node. No transition retries failed work, because a stop has no time for
// a backoff.
var stopTransitions = map[stopEvent]struct {
	from []stopPhase
	to   stopPhase
}{
	movesBegan:     {[]stopPhase{stopWaiting, stopPreempted}, stopMoving},
	movesPostponed: {[]stopPhase{stopMoving}, stopWaiting},
	movesPreempted: {[]stopPhase{stopWaiting, stopMoving}, stopPreempted},
	movesEnded:     {[]stopPhase{stopWaiting, stopMoving}, stopMoved},
	persistBegan:   {[]stopPhase{stopWaiting, stopPreempted, stopMoved, stopLeft}, stopPersisting},
	persistEnded:   {[]stopPhase{stopPersisting}, stopMoved},
	leaveBegan:     {[]stopPhase{stopWaiting, stopPreempted, stopMoved}, stopLeaving},
	leavePreempted: {[]stopPhase{stopWaiting, stopLeaving}, stopMoved},
	leaveEnded:     {[]stopPhase{stopWaiting, stopLeaving}, stopLeft},
	stepFailed:     {[]stopPhase{stopWaiting, stopMoving, stopLeaving}, stopFailed},
	answerSent:     {[]stopPhase{stopWaiting, stopPreempted, stopMoved, stopLeft, stopFailed, stopUndelivered}, stopReleasing},
	answerFailed:   {[]stopPhase{stopReleasing}, stopUndelivered},
	answerEnded:    {[]stopPhase{stopReleasing}, stopReleased},
}

// stopProgress is how far this manager has got with the handover of a node that is about to stop
// its engine. It is only kept in memory. A new leader begins again in the phase [stopWaiting], and
// sees from the maps what is left to do.
type stopProgress struct {
	// id and kind are those of the node's latest request to stop. Several requests can share one
	// [stopProgress]: see [stopProgress.continuesWith].
	id   string
	kind handover.Kind
	// phase only changes as [stopTransitions] allows. Once [stopPhase.isDecided] is true, it stays
	// true.
	phase stopPhase
	// hasAwaitedDisks means that the wait for the other nodes to write their changes to disk
	// ([persistStep]) is over, and won't be repeated. A failure of that wait is recorded in
	// p.doubt.
	hasAwaitedDisks bool
	// doubt, if set, says why it isn't safe to stop the node. It holds one of two reasons, which
	// have to be remembered because the cluster's later state won't reveal them:
	//
	//   - The node's last writes may not be on the other nodes' disks, because the [persistStep]
	//     failed or was skipped.
	//   - Some vbuckets were short of replicas to begin with, and the stop takes away another copy.
	//     The node's own failover empties slots too, which hides the earlier shortage.
	doubt error
	// seenAt is when this manager first saw the node's request to stop. It doesn't change if a
	// later call continues the same stop.
	seenAt time.Time
	// calledAt is when this manager first saw the node's most recent request to stop.
	calledAt time.Time
	// endedAt is when the latest [step] for this node ended, or zero if none has.
	endedAt time.Time
	// err is why a [step] has failed, or else why the node last had to wait. The node is told this
	// reason if its request to stop runs out of time.
	err error
	// release is the leader's final answer to the node's request to stop. It is set if and only if
	// [stopPhase.isDecided] is true.
	release release
	// answered is when the latest answer, interim or final, was sent to the node.
	answered time.Time
	// actives is how many actives the node has. moved counts those that it has lost since its
	// handover began, which tells the caller that the handover is making progress.
	actives, moved int
}

// hasTurn reports whether it is this node's turn to stop. Nodes stop one at a time, so all others
// have to wait meanwhile.
//
// The turn begins when the node starts to hand over its vbuckets. After the leader's final answer,
// it only continues if the node still counts as stopping: see [turnOutcome].
func (p *stopProgress) hasTurn() bool {
	if p.phase.isDecided() {
		return p.release.turn == turnKept
	}
	return p.phase.hasBegun()
}

// changedAt returns when the node last asked to stop or finished a preparatory [step]. The leader
// only declares the stop safe based on a [survey] of the cluster that began after this time, so as
// not to overlook a recent failure.
func (p *stopProgress) changedAt() time.Time { return latest(p.calledAt, p.endedAt) }

func (p *stopProgress) handle(e stopEvent) {
	if t := stopTransitions[e]; slices.Contains(t.from, p.phase) {
		p.phase = t.to
	}
}

// handleBegin advances the [stopPhase] when a [step] that prepares the node's stop begins. It also
// records two reasons why the stop may be unsafe: replicas were missing beforehand, or the
// [persistStep] is being skipped.
func (p *stopProgress) handleBegin(s *step) {
	if !p.hasTurn() {
		p.doubt = s.basis.missingReplicas(s.nodes[0])
	}
	leavesWithoutDisks := s.kind == leaveStep && !p.hasAwaitedDisks
	if leavesWithoutDisks && p.kind == handover.Advisory {
		p.doubt = cmp.Or(p.doubt, withWayOut(errors.New("its last writes may not be on the other nodes' disks"), callAgain))
	}
	p.handle(map[kind]stopEvent{handoverStep: movesBegan, persistStep: persistBegan, leaveStep: leaveBegan}[s.kind])
}

// handleEnd advances the phase when one of the steps that prepare a node for its stop has ended.
// hasRun is true if the step got as far as starting its rebalance.
//
// The receiver is nil if the node's request to stop disappeared during the step.
func (p *stopProgress) handleEnd(s *step, err error, hasRun bool, now time.Time) {
	if p == nil {
		return
	}
	p.endedAt = now
	isPreempted := errors.Is(err, errPreempted)
	switch {
	case s.kind == persistStep:
		if p.phase == stopPersisting && !isPreempted {
			p.hasAwaitedDisks = true
			if err != nil {
				p.doubt = withWayOut(err, callAgain)
			}
		}
		p.handle(persistEnded)
	case err != nil && !isPreempted:
		p.handle(stepFailed)
		p.err = err
	case s.kind == leaveStep && err == nil:
		p.handle(leaveEnded)
	case s.kind == leaveStep:
		p.handle(leavePreempted)
	case err == nil:
		p.handle(movesEnded)
	case hasRun:
		p.handle(movesPreempted)
	default:
		p.handle(movesPostponed)
	}
}

func (p *stopProgress) handleRelease(r release, now time.Time) {
	p.handle(answerSent)
	p.release, p.answered = r, now
}

// continuesWith reports whether a request to stop belongs to the stop that p is already tracking,
// rather than starting a new one.
//
// A request with the same ID always does. A request with a new ID does if the leader hasn't chosen
// its final answer yet, and one of these holds:
//
//   - The node has already begun to hand over its vbuckets.
//   - The node is still waiting, and both requests are of the same kind.
func (p *stopProgress) continuesWith(mark handover.Stop) bool {
	isSameCall := p.id == mark.ID
	canJoin := !p.phase.isDecided() && (p.phase.hasBegun() || p.kind == mark.Kind)
	return isSameCall || canJoin
}

// observeMarks updates m.stops, so that it has one entry for each node that is asking to stop (the
// nodes in f.Marked), and no others.
func (m *memory) observeMarks(f *facts) {
	stops := map[string]*stopProgress{}
	for _, n := range f.Marked {
		progress := m.stops[n.Name]
		if progress == nil || !progress.continuesWith(n.Machine.Stop) {
			progress = &stopProgress{phase: stopWaiting, seenAt: f.At}
		}
		if progress.id != n.Machine.Stop.ID {
			progress.calledAt = f.At
		}
		progress.id, progress.kind = n.Machine.Stop.ID, n.Machine.Stop.Kind
		actives := 0
		for _, doc := range f.Buckets {
			actives += len(activesOn(doc, n.Name))
		}
		if progress.phase.hasBegun() {
			progress.moved += max(progress.actives-actives, 0)
		}
		progress.actives = actives
		stops[n.Name] = progress
	}
	m.stops = stops
}
