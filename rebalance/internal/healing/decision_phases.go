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

// stopPhase is how far the handover of a stopping node has come. A successful handover goes through
// the phases waiting, moving, moved, leaving, left, releasing and released.
//
// If the answer has to say whether the cluster can spare the machine, the other nodes must first
// write their changes to disk. The handover then goes from moved to persisting, and back to moved,
// before it reaches the phase leaving.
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

// timeNeeded returns how much time the rest of a handover needs once this phase is over. If a node
// has asked for permission to stop, and is still in its buckets when its deadline is closer than
// that, the permission is refused.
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
// The end of a step also applies in the phase [stopWaiting], in which no step has begun. That is
// because the step may have been begun for the node's previous request to stop.
//
// No transition repeats a step that has failed, because a stop has no time for a backoff. A step is
// only repeated if it was interrupted for something more urgent.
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
	// id and kind are those of the node's latest request to stop. They change if a new request
	// replaces the earlier one and continues the same handover: see [stopProgress.continuesWith].
	id   string
	kind handover.Kind
	// phase only changes as [stopTransitions] allows. Once the final answer has been chosen, the
	// phase stays among releasing, undelivered and released.
	phase stopPhase
	// hasAwaitedDisks means that a [persistStep] has run to its end without being preempted, so the
	// step isn't repeated. If the step has failed, the field doubt says so.
	hasAwaitedDisks bool
	// doubt is a reason why the cluster can't spare the machine. It has to be remembered here,
	// because later snapshots can't show it. There are two such reasons:
	//
	//   - The node's last writes may not be on the other nodes' disks, because the [persistStep]
	//     has failed or was skipped.
	//   - Replicas were already missing when the handover began. Once the node has left the chains,
	//     those empty slots can't be distinguished from the ones that it has left.
	doubt error
	// seenAt is when this manager first saw the node's request to stop. It doesn't change if a
	// later call continues the same stop.
	seenAt time.Time
	// calledAt is when this manager first saw the node's latest request to stop. It equals seenAt
	// unless a later request has replaced the first one.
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

// hasTurn reports whether it is this node's turn to stop. Nodes stop one at a time, so other stops
// then have to wait. The turn begins with the first step of the node's handover. Once the node's
// final answer has been chosen, the turn only continues if that answer has [turnKept].
func (p *stopProgress) hasTurn() bool {
	if p.phase.isDecided() {
		return p.release.turn == turnKept
	}
	return p.phase.hasBegun()
}

// changedAt returns when the node's latest request to stop appeared, or when the latest step of its
// handover ended if that is later. Only facts that were gathered since then may be used to decide
// that the cluster can spare the machine.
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

// continuesWith reports whether the request in the argument mark continues the handover that p
// tracks, rather than beginning a new one.
//
// The same request always continues it. So does a new request if the handover is already under way,
// or if the handover is still waiting and both requests are of the same kind. But once the final
// answer has been chosen, any new request begins a new handover.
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
		stops[n.Name] = progress
	}
	m.stops = stops
}
