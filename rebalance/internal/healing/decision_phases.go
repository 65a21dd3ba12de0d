package healing

import (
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
	stopWaiting   stopPhase = "waiting"   // no step has begun
	stopMoving    stopPhase = "moving"    // the actives are moving
	stopPreempted stopPhase = "preempted" // the moves were interrupted, and may resume
	stopMoved     stopPhase = "moved"     // the moves have ended
	stopLeaving   stopPhase = "leaving"   // the node is being failed over
	stopLeft      stopPhase = "left"      // clients are fetching the map without the node
	stopFailed    stopPhase = "failed"    // a step has failed
	stopReleasing stopPhase = "releasing" // the final answer is on its way
	stopUntold    stopPhase = "untold"    // the final answer has to be sent again
	stopReleased  stopPhase = "released"
)

func (p stopPhase) hasBegun() bool { return p != stopWaiting }

// isDecided reports whether the final answer has been chosen. No step follows it.
func (p stopPhase) isDecided() bool {
	return p == stopReleasing || p == stopUntold || p == stopReleased
}

type stopEvent int

const (
	movesBegan     stopEvent = iota
	movesPostponed           // they were preempted before their rebalance started
	movesPreempted
	movesEnded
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
	leaveBegan:     {[]stopPhase{stopWaiting, stopPreempted, stopMoved}, stopLeaving},
	leavePreempted: {[]stopPhase{stopWaiting, stopLeaving}, stopMoved},
	leaveEnded:     {[]stopPhase{stopWaiting, stopLeaving}, stopLeft},
	stepFailed:     {[]stopPhase{stopWaiting, stopMoving, stopLeaving}, stopFailed},
	answerSent:     {[]stopPhase{stopWaiting, stopPreempted, stopMoved, stopLeft, stopFailed, stopUntold}, stopReleasing},
	answerFailed:   {[]stopPhase{stopReleasing}, stopUntold},
	answerEnded:    {[]stopPhase{stopReleasing}, stopReleased},
}

// stopProgress is what this manager has done about a mark. The next one starts over from the maps.
type stopProgress struct {
	id    string
	kind  handover.Kind
	phase stopPhase
	// hasTurn means that this stop has been stored, or is about to be.
	hasTurn bool
	// shortage is the result of [facts.missingReplicas] when the stop took the turn.
	shortage error
	// seenAt is when the mark was first seen, and endedAt when its last step ended.
	seenAt, endedAt time.Time
	// err is why a step has failed, or what the stop has last waited for.
	err error
	// release is set once the phase [stopPhase.isDecided].
	release release
	// answered is when the node was last told to keep waiting.
	answered time.Time
}

func (p *stopProgress) handle(e stopEvent) {
	if t := stopTransitions[e]; slices.Contains(t.from, p.phase) {
		p.phase = t.to
	}
}

// handleBegin records the beginning of a step of a handover.
func (p *stopProgress) handleBegin(s *step) {
	if !p.hasTurn {
		p.hasTurn, p.shortage = true, s.basis.missingReplicas(s.nodes[0])
	}
	if s.kind == leaveStep {
		p.handle(leaveBegan)
	} else {
		p.handle(movesBegan)
	}
}

// handleEnd records the end of a step of a handover. p is nil if the mark is gone.
func (p *stopProgress) handleEnd(s *step, err error, hasRun bool, now time.Time) {
	if p == nil {
		return
	}
	p.endedAt = now
	switch {
	case err != nil && !errors.Is(err, errPreempted):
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
	p.release, p.answered, p.hasTurn = r, now, r.turn == turnKept
}

// continuesWith reports whether a mark belongs to this stop. A new call joins a handover that is
// under way, or the wait of a call of its own kind.
func (p *stopProgress) continuesWith(mark handover.Stop) bool {
	return p.id == mark.ID || (!p.phase.isDecided() && (p.phase.hasBegun() || p.kind == mark.Kind))
}

// observeMarks keeps an entry in m.stops for each mark.
func (m *memory) observeMarks(f *facts) {
	stops := map[string]*stopProgress{}
	for _, n := range f.Marked {
		progress := m.stops[n.Name]
		if progress == nil || !progress.continuesWith(n.Machine.Stop) {
			progress = &stopProgress{phase: stopWaiting, seenAt: f.At}
		}
		progress.id, progress.kind = n.Machine.Stop.ID, n.Machine.Stop.Kind
		stops[n.Name] = progress
	}
	m.stops = stops
}
