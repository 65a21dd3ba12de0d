package healing

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
)

// This file tracks how far each stop has come. [decision.advanceStop] says what happens in each
// phase, and only [stopProgress.handle] changes the phase. "One reboot, from start to end" in the
// package documentation describes the steps.

// stopPhase is how far a stop has come. A certain stop that succeeds goes through the phases
// waiting, moving, moved, leaving, left, releasing and released. A stop that needs a verdict also
// goes from moved to persisting and back, before it leaves.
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

// timeNeeded returns how much time a call needs for the rest of its handover once this phase is
// over. If less time is left while the node is still in its buckets, a call for permission is
// refused.
func (p stopPhase) timeNeeded() time.Duration {
	if p == stopWaiting || p == stopMoving || p == stopPreempted {
		return windDownTime
	}
	return 2 * releaseTime // for the failover, and for the release
}

// isDecided reports whether the final answer has been chosen. No further step of the handover
// begins after that.
func (p stopPhase) isDecided() bool {
	return p == stopReleasing || p == stopUndelivered || p == stopReleased
}

// stopEvent is something that may change the phase of a stop.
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

// stopTransitions lists all changes of phase. For each event, it gives the phases in which the
// event applies, and the phase that follows. In any other phase, the event is ignored.
//
// The end of a step can arrive in the phase [stopWaiting], if the step was begun for the node's
// previous call. A step that has failed isn't repeated, because a stop has no time for a backoff.
// Only a preempted step is repeated.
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

// stopProgress is what this manager has done about one node's stop. It isn't stored. A new leader
// begins again in the phase [stopWaiting], and sees from the maps what is left to do.
type stopProgress struct {
	// id and kind are those of the node's latest call. They change if a new call joins the stop:
	// see [stopProgress.continuesWith].
	id   string
	kind handover.Kind
	// phase only changes as [stopTransitions] allows. Once the final answer has been chosen, the
	// phase stays among releasing, undelivered and released.
	phase stopPhase
	// hasAwaitedDisks means that a [persistStep] has run to its end without being preempted, so the
	// step isn't repeated. If the step has failed, the field doubt says so.
	hasAwaitedDisks bool
	// doubt is an objection that has to be remembered, because later snapshots can't show it. There
	// are two such objections:
	//
	//   - The node's last writes may not be on the other nodes' disks, because the persistStep has
	//     failed or was skipped.
	//   - Replicas were already missing when the handover began. Once the node has left, their
	//     empty slots look like the node's own.
	doubt error
	// seenAt is when this manager first saw the node's request to stop. It doesn't change if a
	// later call continues the same stop.
	seenAt time.Time
	// calledAt is when this manager first saw the mark of the latest call. It is never before
	// seenAt.
	calledAt time.Time
	// endedAt is when the latest step ended. It is zero until a step has ended.
	endedAt time.Time
	// err is why a step has failed, or else the latest reason for which the stop has waited. If the
	// stop runs out of time, the final answer gives this reason.
	err error
	// release is the final answer. It is set exactly in the phases for which [stopPhase.isDecided]
	// is true.
	release release
	// answered is when the latest answer, interim or final, was sent to the node.
	answered time.Time
}

// hasTurn reports whether it is this node's turn to stop. A stop takes the turn with the first step
// of its handover. Once the final answer has been chosen, that answer says whether the stop keeps
// the turn.
func (p *stopProgress) hasTurn() bool {
	if p.phase.isDecided() {
		return p.release.turn == turnKept
	}
	return p.phase.hasBegun()
}

// changedAt returns when the stop last changed: when its latest call appeared, or its latest step
// ended. A verdict may only rely on facts that were gathered since then.
func (p *stopProgress) changedAt() time.Time { return latest(p.calledAt, p.endedAt) }

func (p *stopProgress) handle(e stopEvent) {
	if t := stopTransitions[e]; slices.Contains(t.from, p.phase) {
		p.phase = t.to
	}
}

// handleBegin records the beginning of a step of a handover.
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

// handleEnd records the end of a step of a handover. The argument hasRun means that the step has
// started its rebalance. p is nil if the node's mark has disappeared during the step.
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

// continuesWith reports whether a mark belongs to this stop, rather than beginning a new one. The
// mark of a new call joins this stop if the handover is already under way, or if the stop is still
// waiting and both calls are of the same kind. No new call joins once the final answer has been
// chosen.
func (p *stopProgress) continuesWith(mark handover.Stop) bool {
	isSameCall := p.id == mark.ID
	canJoin := !p.phase.isDecided() && (p.phase.hasBegun() || p.kind == mark.Kind)
	return isSameCall || canJoin
}

// observeMarks updates m.stops, so that it has one entry for each marked node in f, and no others.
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
		stops[n.Name] = progress
	}
	m.stops = stops
}
