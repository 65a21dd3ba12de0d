package move

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/schedule"
)

// Mover decides when the moves of a bucket start and switch: see "Many moves" in the package
// documentation.
//
// The first failure ends all moves, and is reported as the cause. The mover doesn't wait for their
// outstanding commands, because each worker finishes those before it accepts commands from the next
// operation.
type Mover struct {
	schedule *schedule.Schedule
	limits   schedule.Limits
	// plans has the moves that haven't ended. inFlight has those of them that have started.
	plans    map[uint16]Plan
	inFlight map[uint16]Plan
	// mostTakeovers limits how many vbuckets may be between their takeover and their commit. This
	// bounds the damage if the store fails: clients can't find those vbuckets.
	mostTakeovers int
	parked        parking
	switches      switches

	paused bool
	// stopping is the cause that was passed to [Mover.Stop], or nil before that call. Once it is
	// set, no more moves start.
	stopping error
	over     bool

	done    int
	aborted []uint16
	// aborting lists, by vbucket, the callers that are waiting for a move to abort.
	aborting map[uint16][]int

	// bytes is the throttle, which delays backfills while there is too much traffic.
	bytes byteLimit
	// Of the moves that create copies, backfills has those whose backfill is running, and built
	// those that are past it.
	backfills, built map[uint16]bool
	sizes            sizeSample
	// copiesNothing is true if no move creates a copy, and hasTakeovers if some active moves.
	copiesNothing, hasTakeovers bool
	// These fields hold the arguments of [Mover.ShareWait], which let moves wait for fewer writes
	// to be persisted.
	earlier  map[string]workercmd.Copies
	flushing []string

	// now is the current time. The mover has no clock, so [Mover.Carried] supplies it. checkAt is
	// when the next [CheckLater] is due, or zero.
	now, checkAt time.Time
}

// NewMover returns a Mover for plans, which must contain one plan per moving vbucket.
func NewMover(plans []Plan, limits schedule.Limits) *Mover {
	m := &Mover{
		plans: map[uint16]Plan{}, inFlight: map[uint16]Plan{}, aborting: map[uint16][]int{},
		backfills: map[uint16]bool{}, built: map[uint16]bool{},
		switches: switches{switching: map[uint16]bool{}, finishing: map[uint16]bool{}},
	}
	moves, nodes := make([]schedule.Move, len(plans)), []string(nil)
	for i, p := range plans {
		m.plans[p.VB] = p
		moves[i] = schedule.Move{VB: int(p.VB), Old: p.Old, New: p.New}
		nodes = lists.Union(nodes, p.Old.Members(), p.New.Members())
	}
	m.schedule, m.limits, m.parked = schedule.New(moves, withParked(limits)), limits, newParking()
	m.mostTakeovers = max(takeoversPerNode, 2*len(nodes))
	m.hasTakeovers = slices.ContainsFunc(plans, Plan.MovesActive)
	m.copiesNothing = !slices.ContainsFunc(plans, func(p Plan) bool { return len(p.NewCopies()) > 0 })
	return m
}

// movesPerNode is the default of [schedule.Limits].MovesPerNode.
const movesPerNode = 512

// withParked sets the limit on moves per node to [movesPerNode], unless the user has set one.
// Package schedule counts even the moves that are only waiting for a disk, so with its low default
// they would keep new moves from starting.
func withParked(l schedule.Limits) schedule.Limits {
	if l.MovesPerNode <= 0 {
		l.MovesPerNode = movesPerNode
	}
	return l
}

// MoverEffect is an action that a [Mover] asks its process to carry out.
type MoverEffect interface{ isMoverEffect() }

type (
	// Start starts a move. Its result is reported to [Mover.Done], [Mover.Aborted] or
	// [Mover.Failed].
	Start struct{ Plan Plan }
	// Proceed answers [Mover.Ready]: the move may put its new chain into use.
	Proceed struct{ VB uint16 }
	// StopMove asks a move to stop if it still can.
	StopMove struct{ VB uint16 }
	// AbortMove asks a move to abort. If it refuses, that is reported to [Mover.AbortRefused].
	AbortMove struct{ VB uint16 }
	// AnswerAbort answers a caller of [Mover.Abort].
	AnswerAbort struct {
		Caller int
		Answer AbortAnswer
		// Cause is why the moves have ended, if Answer is [MoverOver].
		Cause error
	}
	// CheckLater schedules a call of [Mover.Next] after the delay in After.
	CheckLater struct{ After time.Duration }
	// Progress reports how many of the bucket's moves have ended.
	Progress struct {
		Done, Aborted int
		// Nodes maps each node to the completed fraction of its moves, from 0 to 1.
		Nodes map[string]float64
	}
	// Over is the last effect. Err is nil if every move is done or aborted.
	Over struct{ Err error }
)

func (Start) isMoverEffect()       {}
func (Proceed) isMoverEffect()     {}
func (StopMove) isMoverEffect()    {}
func (AbortMove) isMoverEffect()   {}
func (AnswerAbort) isMoverEffect() {}
func (CheckLater) isMoverEffect()  {}
func (Progress) isMoverEffect()    {}
func (Over) isMoverEffect()        {}

// AbortAnswer is the result of a request to abort a move.
type AbortAnswer uint8

const (
	// MoveAborted means that the vbucket is back in its original state.
	MoveAborted AbortAnswer = iota
	// NotMoving means that the vbucket has no move, or that its move is done.
	NotMoving
	// TooLate means that the move can't be aborted, because its new chain may already be in use.
	TooLate
	// MoverOver means that there was nothing left to abort, because all of the bucket's moves have
	// already ended or are being stopped.
	MoverOver
)

// Begin starts the first moves, unless the rebalance is paused.
func (m *Mover) Begin(paused bool) []MoverEffect {
	m.paused = paused
	return m.next(m.progress())
}

// Next starts all moves and switches that may start now.
func (m *Mover) Next() []MoverEffect { return m.next() }

// next starts all moves that may start now, and ends the mover if no moves are left.
func (m *Mover) next(effects ...MoverEffect) []MoverEffect {
	switch {
	case m.over:
		return effects
	case m.stopping != nil && len(m.inFlight) == 0:
		return m.end(effects, m.stopping)
	case m.stopping != nil:
		return effects
	}
	effects = slices.Concat(effects, m.nextStarts(), m.nextSwitches())
	if m.schedule.Done() && len(m.inFlight) == 0 {
		return m.end(effects, nil)
	}
	return append(effects, m.awaitThrottle()...)
}

// checkAfter returns a timer for [Mover.Next], unless one that is running fires in time.
func (m *Mover) checkAfter(delay time.Duration) []MoverEffect {
	at := m.now.Add(delay)
	if m.checkAt.After(m.now) && !m.checkAt.After(at) {
		return nil
	}
	m.checkAt = at
	return []MoverEffect{CheckLater{delay}}
}

// end answers all callers that are still waiting.
func (m *Mover) end(effects []MoverEffect, err error) []MoverEffect {
	m.over = true
	for _, vb := range slices.Sorted(maps.Keys(m.aborting)) {
		effects = append(effects, m.answerAborting(vb, MoverOver, err)...)
	}
	return append(effects, Over{err})
}

func (m *Mover) progress() MoverEffect {
	return Progress{Done: m.done, Aborted: len(m.aborted), Nodes: m.schedule.Progress()}
}

// BackfillDone records that a move's new copies have their data on disk.
func (m *Mover) BackfillDone(vb uint16) []MoverEffect {
	if _, ok := m.inFlight[vb]; !ok || m.over {
		return nil
	}
	delete(m.parked.unpersisted, vb)
	m.schedule.BackfillDone(int(vb))
	m.endBackfill(vb)
	return m.next()
}

// Done handles the successful end of a move.
func (m *Mover) Done(vb uint16) []MoverEffect {
	if !m.remove(vb) {
		return nil
	}
	m.done++
	m.schedule.MoveDone(int(vb))
	return m.next(append(m.answerAborting(vb, TooLate, nil), m.progress())...)
}

// Aborted handles the end of an aborted move.
func (m *Mover) Aborted(vb uint16) []MoverEffect {
	if !m.remove(vb) {
		return nil
	}
	m.aborted = append(m.aborted, vb)
	m.schedule.MoveDone(int(vb))
	return m.next(append(m.answerAborting(vb, MoveAborted, nil), m.progress())...)
}

// Failed handles the failure of a move. If the moves are already being stopped, the first reason
// stays the cause.
func (m *Mover) Failed(vb uint16, err error) []MoverEffect {
	if !m.remove(vb) {
		return nil
	}
	return append(m.Fail(err), m.next()...)
}

// remove removes a move from those in flight. It returns false if it is not there.
func (m *Mover) remove(vb uint16) bool {
	if _, ok := m.inFlight[vb]; !ok || m.over {
		return false
	}
	m.endBackfill(vb)
	m.parked.remove(vb)
	delete(m.built, vb)
	delete(m.switches.switching, vb)
	delete(m.switches.finishing, vb)
	delete(m.inFlight, vb)
	delete(m.plans, vb)
	return true
}

// Fail ends all moves because of an error that arose outside them.
func (m *Mover) Fail(err error) []MoverEffect {
	if m.over || m.stopping != nil {
		return nil
	}
	return m.end(nil, err)
}

// Stop stops all moves, except those whose switch has begun: these complete first. The given cause
// is reported in the final effect, [Over].
func (m *Mover) Stop(cause error) []MoverEffect {
	if m.over || m.stopping != nil {
		return nil
	}
	m.stopping = cause
	var effects []MoverEffect
	for _, vb := range slices.Sorted(maps.Keys(m.inFlight)) {
		effects = append(effects, StopMove{vb})
	}
	return m.next(effects...)
}

// Stopping reports whether [Mover.Stop] was called.
func (m *Mover) Stopping() bool { return m.stopping != nil }

// Pause keeps moves from starting, or lets them start again.
func (m *Mover) Pause(paused bool) []MoverEffect {
	m.paused = paused
	return m.next()
}

// Abort removes a move from the plan. If the move is in progress, Abort asks the move to undo
// itself, because only the move knows whether it is too late for that.
func (m *Mover) Abort(caller int, vb uint16) []MoverEffect {
	_, planned := m.plans[vb]
	_, inFlight := m.inFlight[vb]
	switch {
	case m.over || m.stopping != nil:
		return []MoverEffect{AnswerAbort{Caller: caller, Answer: MoverOver}}
	case slices.Contains(m.aborted, vb):
		return []MoverEffect{AnswerAbort{Caller: caller, Answer: MoveAborted}}
	case inFlight:
		m.aborting[vb] = append(m.aborting[vb], caller)
		return []MoverEffect{AbortMove{vb}}
	case planned && m.schedule.Cancel(int(vb)):
		delete(m.plans, vb)
		m.aborted = append(m.aborted, vb)
		return m.next(AnswerAbort{Caller: caller, Answer: MoveAborted}, m.progress())
	}
	return []MoverEffect{AnswerAbort{Caller: caller, Answer: NotMoving}}
}

// AbortRefused records that a move can't be aborted, because the move has ended or its new chain
// may already be in use.
func (m *Mover) AbortRefused(vb uint16) []MoverEffect { return m.answerAborting(vb, TooLate, nil) }

func (m *Mover) answerAborting(vb uint16, answer AbortAnswer, cause error) (effects []MoverEffect) {
	for _, caller := range m.aborting[vb] {
		effects = append(effects, AnswerAbort{caller, answer, cause})
	}
	delete(m.aborting, vb)
	return effects
}

// InFlight returns the plan of a move that is in progress.
func (m *Mover) InFlight(vb uint16) (p Plan, ok bool) {
	p, ok = m.inFlight[vb]
	return p, ok
}

// AllInFlight returns the plans of all moves that are in progress, sorted by vbucket.
func (m *Mover) AllInFlight() []Plan {
	return slices.SortedFunc(maps.Values(m.inFlight), func(a, b Plan) int { return cmp.Compare(a.VB, b.VB) })
}

// AbortedMoves returns the vbuckets whose moves were aborted, in the order in which that happened.
func (m *Mover) AbortedMoves() []uint16 { return slices.Clone(m.aborted) }

// Blame finds the move to which the crash of a replication is attributed: a move in flight that
// depends on that replication. If vbuckets are given in the argument named, only their moves are
// considered. The result only serves to describe the failure. The crash ends all moves, even if
// none of them depends on the replication.
func (m *Mover) Blame(producer, consumer string, named []uint16) (p Plan, ok bool) {
	if len(named) == 0 {
		named = slices.Sorted(maps.Keys(m.inFlight))
	}
	for _, vb := range named {
		if plan, inFlight := m.inFlight[vb]; inFlight && plan.Uses(producer, consumer) {
			return plan, true
		}
	}
	return Plan{}, false
}

// Throttle replaces the limits for the moves that have not started yet. Call [Mover.Next]
// afterwards, to start any moves that the new limits allow. If bytesPerSecond is 0, the traffic is
// not limited.
func (m *Mover) Throttle(limits schedule.Limits, bytesPerSecond int64, now time.Time) {
	m.limits = limits
	m.schedule.SetLimits(withParked(limits))
	m.bytes.set(bytesPerSecond, now)
}

// Carried tells the mover the current time, and the traffic of its moves so far, in bytes. Call it
// before each call of another method, because the mover has no clock of its own.
func (m *Mover) Carried(bytes uint64, now time.Time) {
	m.now = now
	m.bytes.recordTraffic(bytes, now)
}

// Traffic tells the caller which streams to measure for [Mover.Carried]. It maps each node to the
// vbuckets that get a new copy there, including those whose moves have yet to start.
func (m *Mover) Traffic() map[string][]uint16 {
	traffic := map[string][]uint16{}
	for vb, plan := range m.plans {
		for _, node := range plan.NewCopies() {
			traffic[node] = append(traffic[node], vb)
		}
	}
	for _, vbs := range traffic {
		slices.Sort(vbs)
	}
	return traffic
}
