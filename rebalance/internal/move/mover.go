package move

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/schedule"
)

// Mover decides which moves of a bucket run together: see "When a move starts" in the package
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
	// mostAfterBackfill limits how many moves may be past their backfill at once, not counting
	// those that [Mover.AwaitsDisk] has set aside. This bounds the damage if the store fails: a
	// vbucket is unavailable from its takeover until the map has been updated.
	mostAfterBackfill int
	parked            parking

	paused bool
	// stopping is the cause that was passed to [Mover.Stop], or nil before that call. Once it is
	// set, no more moves start.
	stopping error
	over     bool

	done    int
	aborted []uint16
	// aborting lists, by vbucket, the callers that are waiting for a move to abort.
	aborting map[uint16][]int

	// bytes is the throttle, which delays backfills while there is too much traffic. backfills is
	// the set of moves with a running backfill. checking means that a [CheckLater] is pending.
	bytes     byteLimit
	backfills map[uint16]bool
	checking  bool
	// sizes estimates whether the vbuckets are nearly empty. If they are, the limit on concurrent
	// backfills rises to mostSmall. Whatever their size, [Mover.nextMoves] also passes mostSmall to
	// [Mover.proceed] as the limit per node.
	sizes     sizeSample
	mostSmall int
	// onlySwaps is true if all moves merely reorder their chains, and none creates or deletes a
	// copy.
	onlySwaps bool
	// starts sets how many new moves [Mover.nextSwaps] begins at once, and switches sets how many
	// it resumes after they have reported [Ready]. Both fields are nil until [Mover.Hurry] is
	// called.
	starts, switches *urgentBatch
	// These fields hold the arguments of [Mover.ShareWait], which let moves wait for fewer writes
	// to be persisted.
	earlier  map[string]workercmd.Copies
	flushing []string

	// inSet means that the moves in flight, if any, run together as one [Set].
	inSet bool
	// These fields hold the mover's start time and the current time. The mover has no clock, so
	// [Mover.Carried] supplies both.
	began, now time.Time
}

// NewMover returns a Mover for plans, which must contain one plan per moving vbucket.
func NewMover(plans []Plan, limits schedule.Limits) *Mover {
	m := &Mover{plans: map[uint16]Plan{}, inFlight: map[uint16]Plan{}, aborting: map[uint16][]int{}, backfills: map[uint16]bool{}}
	moves, nodes := make([]schedule.Move, len(plans)), []string(nil)
	for i, p := range plans {
		m.plans[p.VB] = p
		moves[i] = schedule.Move{VB: int(p.VB), Old: p.Old, New: p.New}
		nodes = lists.Union(nodes, p.Old.Members(), p.New.Members())
	}
	m.schedule, m.limits, m.parked = schedule.New(moves, withParked(limits)), limits, newParking()
	m.mostAfterBackfill = max(8, 2*len(nodes))
	m.onlySwaps = onlySwaps(plans)
	m.mostSmall = smallBackfills
	if slices.ContainsFunc(plans, Plan.MovesActive) {
		m.mostSmall = smallBesideTakeovers
	}
	return m
}

// withParked sets the limit on moves per node to [mostParked], unless the user has set one. Package
// schedule counts even the moves that are only waiting for a disk, so with its low default they
// would keep new moves from starting.
func withParked(l schedule.Limits) schedule.Limits {
	if l.MovesPerNode <= 0 {
		l.MovesPerNode = mostParked
	}
	return l
}

// MoverEffect is an action that a [Mover] asks its process to carry out.
type MoverEffect interface{ isMoverEffect() }

type (
	// Start starts a move. Its result is reported to [Mover.Done], [Mover.Aborted] or
	// [Mover.Failed].
	Start struct{ Plan Plan }
	// StartSet starts several moves together, as a [Set]. Each reports its result like a single
	// move.
	StartSet struct{ Plans []Plan }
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
	// CheckLater schedules a call of [Mover.Check] after the delay in After.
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
func (StartSet) isMoverEffect()    {}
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

// Next starts all moves that may start now.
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
	if m.onlySwaps && m.limits.BackfillsPerNode <= 0 {
		effects = append(effects, m.nextSwaps()...)
	} else {
		effects = append(effects, m.nextMoves()...)
	}
	if m.schedule.Done() && len(m.inFlight) == 0 {
		return m.end(effects, nil)
	}
	return m.checkLater(effects)
}

// nextMoves resumes the moves that are queued for [Proceed], and then starts new moves, as far as
// m.mostAfterBackfill allows.
func (m *Mover) nextMoves() []MoverEffect {
	room := func() int { return m.mostAfterBackfill - (m.running() - len(m.backfills)) }
	effects := m.proceed(m.mostSmall, room())
	if m.mayStart() && room() > 0 {
		effects = append(effects, m.start()...)
	}
	return effects
}

func (m *Mover) mayStart() bool {
	return !m.paused && len(m.parked.all) < mostParked && len(m.parked.ready) < m.mostAfterBackfill
}

// start starts a [Set] of moves if [Mover.chooseSet] finds one, and otherwise starts moves
// individually. Nothing starts while a Set is running.
func (m *Mover) start() []MoverEffect {
	if m.inSet && len(m.inFlight) > 0 {
		return nil
	}
	set := m.chooseSet()
	if m.inSet = set != nil; m.inSet {
		for _, plan := range set {
			m.inFlight[plan.VB] = plan
		}
		return []MoverEffect{StartSet{set}}
	}
	return m.startEach(m.choose())
}

func (m *Mover) startEach(moves []schedule.Move) (effects []MoverEffect) {
	for _, next := range moves {
		plan := m.plans[uint16(next.VB)]
		plan.urgent, plan.earlier = m.starts != nil, m.earlierOf(plan)
		m.inFlight[plan.VB] = plan
		effects = append(effects, Start{plan})
	}
	return effects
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

// choose returns the moves that start now.
func (m *Mover) choose() (starts []schedule.Move) {
	if m.bytes.rate == 0 {
		starts = m.schedule.Next()
		for _, move := range starts {
			m.beginBackfill(move)
		}
		return append(starts, m.chooseSmall()...)
	}
	for most := 1; ; {
		if !m.bytes.allows() {
			most = 0 // only moves without a backfill
		}
		few := m.schedule.NextFew(most)
		for _, move := range few {
			m.beginBackfill(move)
		}
		starts = append(starts, few...)
		if most == 0 || len(few) == 0 {
			return starts
		}
	}
}

// chooseSmall returns moves to start beyond the default limit on backfills, if the vbuckets are
// nearly empty. It never exceeds a limit that the user has set.
func (m *Mover) chooseSmall() []schedule.Move {
	room := m.mostSmall - len(m.backfills)
	if !m.sizes.small || m.limits.BackfillsPerNode > 0 || room <= 0 {
		return nil
	}
	return m.chooseWider(m.mostSmall, room)
}

// chooseWider returns at most count moves to start. It chooses them as if the limit on each node's
// backfills were the argument backfillsPerNode.
func (m *Mover) chooseWider(backfillsPerNode, count int) []schedule.Move {
	wider := withParked(m.limits)
	wider.BackfillsPerNode = backfillsPerNode
	m.schedule.SetLimits(wider)
	defer m.schedule.SetLimits(withParked(m.limits))
	starts := m.schedule.NextFew(count)
	for _, move := range starts {
		m.beginBackfill(move)
	}
	return starts
}

func (m *Mover) beginBackfill(move schedule.Move) {
	if vb := uint16(move.VB); len(m.plans[vb].NewCopies()) > 0 {
		m.backfills[vb] = true
		m.bytes.begins()
	}
}

func (m *Mover) endBackfill(vb uint16) {
	if m.backfills[vb] {
		delete(m.backfills, vb)
		m.bytes.ends()
		m.sizes.add(m.bytes.carried)
	}
}

// checkLater sets a timer if the throttle is all that keeps the next move from starting. No other
// event would wake the mover when the throttle allows more traffic.
func (m *Mover) checkLater(effects []MoverEffect) []MoverEffect {
	if m.checking || m.paused || m.bytes.allows() || m.schedule.Remaining() == len(m.inFlight) {
		return effects
	}
	if _, known := m.bytes.size(); !known && m.bytes.running > 0 {
		return effects // the end of the first backfill triggers the next check
	}
	m.checking = true
	return append(effects, CheckLater{m.bytes.pause()})
}

// BackfillDone records that a move's new copies have their data on disk.
func (m *Mover) BackfillDone(vb uint16) []MoverEffect {
	if _, ok := m.inFlight[vb]; !ok || m.over || m.inSet {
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
	m.unschedule(vb)
	return m.next(append(m.answerAborting(vb, TooLate, nil), m.progress())...)
}

// Aborted handles the end of an aborted move.
func (m *Mover) Aborted(vb uint16) []MoverEffect {
	if !m.remove(vb) {
		return nil
	}
	m.aborted = append(m.aborted, vb)
	m.unschedule(vb)
	return m.next(append(m.answerAborting(vb, MoveAborted, nil), m.progress())...)
}

// unschedule tells the schedule that a move is done or aborted. The moves of a [Set] bypass the
// schedule, which still lists them as not started, so they are cancelled there.
func (m *Mover) unschedule(vb uint16) {
	if m.inSet {
		m.schedule.Cancel(int(vb))
	} else {
		m.schedule.MoveDone(int(vb))
	}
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
	if m.began.IsZero() {
		m.began = now
	}
	m.bytes.recordTraffic(bytes, now)
	if m.inSet {
		// Restart the estimate of a vbucket's size, which is based on the traffic so far. A [Set]
		// only moves small vbuckets, so counting its traffic would make the remaining vbuckets look
		// smaller than they are.
		m.bytes.afterSet = m.bytes.carried
		m.bytes.done = 0
		m.sizes = sizeSample{carried: m.bytes.carried}
	}
}

// Check checks again whether moves may start.
func (m *Mover) Check() []MoverEffect {
	m.checking = false
	return m.next()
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
