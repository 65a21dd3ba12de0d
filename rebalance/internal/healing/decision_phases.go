package healing

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
)

// This file has the phases of a stop. [decision.advanceStop] says what happens in each, and only
// [stopProgress.handle] changes them.

// stopPhase is how far a stop has come.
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
	stopUndelivered stopPhase = "undelivered" // the final answer has to be sent again
	stopReleased    stopPhase = "released"
)

func (p stopPhase) hasBegun() bool { return p != stopWaiting }

func (p stopPhase) isInStep() bool { return p == stopMoving || p == stopPersisting || p == stopLeaving }

// timeNeeded returns how long before its deadline a node that is still in its buckets must have got
// past a phase.
func (p stopPhase) timeNeeded() time.Duration {
	if p == stopWaiting || p == stopMoving || p == stopPreempted {
		return windDownTime
	}
	return 2 * releaseTime // for the failover, and for the release
}

// isDecided reports whether the final answer has been chosen. No step follows it.
func (p stopPhase) isDecided() bool {
	return p == stopReleasing || p == stopUndelivered || p == stopReleased
}

type stopEvent int

const (
	movesBegan     stopEvent = iota
	movesPostponed           // they were preempted before their rebalance started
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
	answerEnded // it has arrived, or another attempt is pointless
)

// stopTransitions has all changes of phase. In any other phase, an event is ignored.
//
// A step can end in [stopWaiting], if the node's previous call began it. There is no time for a
// backoff, so a step is only repeated if it was preempted.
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

// stopProgress is what this manager has done about a mark. The next one starts over from the maps.
type stopProgress struct {
	id    string
	kind  handover.Kind
	phase stopPhase
	// hasAwaitedDisks means that a [persistStep] has run to its end.
	hasAwaitedDisks bool
	// doubt is an objection that later snapshots can't show: that step has failed or was left out,
	// or replicas were missing before the node's own slots were emptied.
	doubt error
	// seenAt is when the mark was first seen, calledAt when its latest call was, and endedAt when
	// its last step ended.
	seenAt, calledAt, endedAt time.Time
	// err is why a step has failed, or what the stop has last waited for.
	err error
	// release is set once the phase [stopPhase.isDecided].
	release release
	// answered is when the node was last told to keep waiting.
	answered time.Time
}

// hasTurn reports whether the stop has been stored, or is about to be.
func (p *stopProgress) hasTurn() bool {
	if p.phase.isDecided() {
		return p.release.turn == turnKept
	}
	return p.phase.hasBegun()
}

// changedAt returns since when the facts for a verdict have to be fresh.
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

// handleEnd records the end of a step of a handover. p is nil if the mark is gone.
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

// continuesWith reports whether a mark belongs to this stop. A new call joins a handover that is
// under way, or the wait of a call of its own kind.
func (p *stopProgress) continuesWith(mark handover.Stop) bool {
	isSameCall := p.id == mark.ID
	canJoin := !p.phase.isDecided() && (p.phase.hasBegun() || p.kind == mark.Kind)
	return isSameCall || canJoin
}

// observeMarks keeps an entry in m.stops for each mark.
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
