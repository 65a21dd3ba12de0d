// Package progress tracks the progress of a rebalance, and writes its report.
package progress

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Machine tracks the progress of a rebalance, how much longer it may take, whether it is stuck, and
// how each move ended. It is fed events with their times, and decides nothing about the moves. It
// has no goroutine, clock or logger.
type Machine struct {
	// stuckAfter is how long a rebalance may go without progress before it counts as stuck.
	stuckAfter time.Duration
	// The field paused means that moves are held back on purpose. The field stopping means that no
	// more moves will start.
	paused, stopping bool
	// buckets is the number of buckets, 0 until it is known.
	buckets int
	// number is the position of the current bucket in the rebalance, starting at 1. The progress of
	// that bucket is in bucketProgress, and the totals of the earlier buckets are in m.before.
	number int
	bucketProgress
	before progressTotals
	// carried is the traffic of all moves so far, in bytes.
	carried uint64
	// Throttle is the rebalance's current speed limit.
	Throttle cluster.Throttle
	// highest is the highest fraction shown so far: the fraction never goes down.
	highest float64
	// advanced is when anything last made progress.
	advanced time.Time
	stuck    bool
}

// bucketProgress is the progress of the current bucket.
type bucketProgress struct {
	stage  cluster.Stage
	Bucket string
	progressTotals
	// aborted counts the moves that were aborted on request.
	aborted int
	nodes   map[string]float64
	// moves are all planned moves, inFlight the ones in progress.
	moves, inFlight map[uint16]*moveProgress
	// parts is the sum of the completed fractions of the moves in flight.
	parts float64
	// worked is when any work was last done, even if it was only part of a move.
	worked time.Time
	rate   rateSamples
}

// progressTotals counts moves and their documents.
type progressTotals struct {
	done, planned int
	items         itemCount
}

// New returns a [Machine] that tracks the progress of one rebalance. The first argument is how long
// the rebalance may go without progress before it counts as stuck.
func New(stuckAfter time.Duration, now time.Time) *Machine {
	return &Machine{stuckAfter: stuckAfter, advanced: now}
}

// Listed records that the rebalance has listed the buckets to work on, and how many there are.
func (m *Machine) Listed(buckets int, now time.Time) {
	m.buckets, m.advanced = buckets, now
}

// Pause handles the start or end of a pause. A paused rebalance is not stuck, and has no rate.
func (m *Machine) Pause(paused bool, now time.Time) {
	m.paused = paused
	m.rate = nil
	m.advanced = now
}

// Stop records that the rebalance is being stopped.
func (m *Machine) Stop(now time.Time) {
	m.stopping, m.advanced = true, now
}

// BucketBegan starts the next bucket.
func (m *Machine) BucketBegan(name string, now time.Time) {
	m.before = m.totals()
	m.number++
	m.bucketProgress = bucketProgress{
		stage: cluster.StagePreparing, Bucket: name, moves: map[uint16]*moveProgress{}, inFlight: map[uint16]*moveProgress{},
	}
	m.advanced = now
}

// PlannedMoves sets the moves of the bucket.
func (m *Machine) PlannedMoves(plans []move.Plan, now time.Time) {
	m.stage, m.planned = cluster.StageMoving, len(plans)
	for _, plan := range plans {
		p := newMoveProgress(plan)
		m.moves[plan.VB] = p
		m.items = m.items.plus(p.items())
	}
	m.rate.add(m.sample(now))
	m.advanced = now
}

// Counted records the number of documents that must be transferred to build each new copy.
func (m *Machine) Counted(needs []CopyNeed) {
	for _, need := range needs {
		if p := m.moves[need.VB]; p != nil {
			m.change(p, func() { p.setTotal(need.Node, need.Items) })
		}
	}
}

// Moved records how many moves are over. An aborted move counts as finished: nothing is
// left to do for it.
func (m *Machine) Moved(p move.Progress, now time.Time) {
	if p.Done > m.done {
		m.worked = now
	}
	if p.Aborted > m.aborted {
		m.aborted = p.Aborted
		m.worked = now
		m.advanced = now
	}
	m.done, m.nodes = p.Done, p.Nodes
}

// Began handles the start of a move.
func (m *Machine) Began(vb uint16, now time.Time) {
	p := m.moves[vb]
	if p == nil || p.over() {
		return
	}
	p.started, p.advanced = now, now
	m.inFlight[vb] = p
	m.advanced = now
}

// Stepped records that a move has begun a step, and what the step is waiting for.
func (m *Machine) Stepped(vb uint16, step cluster.Step, waiting string, now time.Time) {
	if p := m.inFlight[vb]; p != nil {
		m.change(p, func() { p.enter(step, now) })
		p.waiting = waiting
		m.work(p, now)
		m.advanced = now
	}
}

// Waiting records what a move waits for, and how many documents its new copies lack.
func (m *Machine) Waiting(vb uint16, waiting string, missing map[string]uint64, now time.Time) {
	p := m.inFlight[vb]
	if p == nil {
		return
	}
	p.waiting = waiting
	for node, items := range missing {
		m.change(p, func() {
			if p.setMissing(node, items) {
				p.advanced, m.advanced = now, now
			}
		})
	}
	m.work(p, now)
}

// Downloading records that a move's files are making progress.
func (m *Machine) Downloading(vb uint16, now time.Time) {
	if p := m.inFlight[vb]; p != nil {
		p.advanced, m.advanced = now, now
	}
}

// Copied records whether a new copy has got the vbucket's files.
func (m *Machine) Copied(vb uint16, e move.Copied) {
	if p := m.inFlight[vb]; p != nil {
		c := p.copy(e.Node)
		c.by = cluster.CopyFiles
		c.fileBytes = e.Bytes
		c.noFiles = e.Failure
		if e.Failure != "" {
			c.by = cluster.CopyDCP
		}
	}
}

// Seqnos records how far the new copies have got. For each vbucket, it is given the seqnos of the
// new copy that is furthest behind. If they have risen since the last call, the move has made
// progress. They can also fall, if a copy has had to start over.
func (m *Machine) Seqnos(found map[uint16]workercmd.Seqnos, now time.Time) {
	for vb, seqnos := range found {
		p := m.inFlight[vb]
		if p == nil {
			continue
		}
		if seqnos.High > p.behind.High || seqnos.Persisted > p.behind.Persisted {
			p.advanced, m.advanced = now, now
		}
		p.behind = seqnos
	}
}

// Ended handles the end of a move.
func (m *Machine) Ended(vb uint16, err error, now time.Time) {
	p := m.moves[vb]
	if p == nil || p.over() {
		return
	}
	m.change(p, func() { p.end(err, now) })
	delete(m.inFlight, vb)
	m.parts -= p.furthest
	if len(m.inFlight) == 0 {
		m.parts = 0 // drop accumulated rounding errors
	}
	m.advanced = now
}

// Finishing records that the current bucket's moves have ended, and enters
// [cluster.StageFinishing].
func (m *Machine) Finishing(now time.Time) {
	m.stage, m.advanced = cluster.StageFinishing, now
}

// Carry records the total number of bytes that the moves have transferred so far.
func (m *Machine) Carry(bytes uint64) { m.carried = max(m.carried, bytes) }

// Tick must be called regularly. It reports whether the rebalance has just got stuck, or is no
// longer stuck.
func (m *Machine) Tick(now time.Time) (changed bool) {
	if m.stage == cluster.StageMoving {
		m.rate.add(m.sample(now))
	}
	was := m.stuck
	m.stuck = !m.paused && now.Sub(m.advanced) >= m.stuckAfter
	return m.stuck != was
}

// change calls f to change a move, and updates the bucket's sum of documents.
func (m *Machine) change(p *moveProgress, f func()) {
	before := p.items()
	f()
	m.items = m.items.minus(before).plus(p.items())
}

// work records the completed fraction of a move, if it has grown.
func (m *Machine) work(p *moveProgress, now time.Time) {
	if more := p.fraction() - p.furthest; more > 0 {
		p.furthest += more
		m.parts += more
		m.worked = now
	}
}

// Summary returns the progress without the list of running moves. The State field is left for the
// orchestrator to set.
func (m *Machine) Summary(now time.Time) cluster.Progress {
	all := m.totals()
	m.highest = max(m.highest, m.fraction())
	p := cluster.Progress{
		Stage: m.stage, Fraction: m.highest, MovesDone: all.done, MovesPlanned: all.planned,
		Bucket: m.Bucket, BucketNumber: m.number, Buckets: m.buckets, Nodes: m.nodes,
		Items: all.items.amount(), Bytes: cluster.Amount{Known: cluster.Uncounted},
	}
	if m.carried > 0 {
		p.Bytes = cluster.Amount{Done: m.carried, Total: m.carried, Known: cluster.PartlyCounted}
	}
	if m.Throttle != (cluster.Throttle{}) {
		p.Throttle = new(m.Throttle)
	}
	p.Rate, p.Remaining, p.RemainingKnown = m.estimate(now)
	if held, known := m.throttledEstimate(); known && m.stage == cluster.StageMoving && m.number == m.buckets && !m.paused && !m.stopping {
		p.Remaining, p.RemainingKnown = max(p.Remaining, held), true
	}
	return p
}

// View returns the progress, including the moves in progress.
func (m *Machine) View(now time.Time) cluster.Progress {
	p := m.Summary(now)
	p.InFlight = make([]cluster.MoveStatus, 0, len(m.inFlight))
	for _, vb := range slices.Sorted(maps.Keys(m.inFlight)) {
		p.InFlight = append(p.InFlight, m.inFlight[vb].status(m.Bucket))
	}
	if m.stuck {
		p.Stuck = &cluster.Stuck{Since: m.advanced, Stage: m.stage, Bucket: m.Bucket, Moves: p.InFlight}
	}
	return p
}

// Building returns, for each node, the vbuckets whose copies are being built there.
func (m *Machine) Building() map[string][]uint16 {
	wanted := map[string][]uint16{}
	for _, vb := range slices.Sorted(maps.Keys(m.inFlight)) {
		for _, node := range m.inFlight[vb].plan.Build {
			wanted[node] = append(wanted[node], vb)
		}
	}
	return wanted
}

// ReceivedBy lists the vbuckets whose moves give a node a copy, or make its copy the active.
func (m *Machine) ReceivedBy(node string) (vbs []uint16) {
	for _, vb := range slices.Sorted(maps.Keys(m.inFlight)) {
		if plan := m.inFlight[vb].plan; plan.Build.Contains(node) || (plan.MovesActive() && plan.To == node) {
			vbs = append(vbs, vb)
		}
	}
	return vbs
}

// Describe completes the report on the bucket. cause is why the rebalance failed, if it did.
func (m *Machine) Describe(b *cluster.BucketReport, cause error, now time.Time) {
	var moves []cluster.VBucketReport
	for _, vb := range slices.Sorted(maps.Keys(m.moves)) {
		if p := m.moves[vb]; !p.started.IsZero() {
			moves = append(moves, p.report(cause, now))
		}
	}
	b.Nodes, b.Items = m.nodes, m.items.amount()
	sumUp(b, moves)
}

// totals returns the sums for this bucket and the ones before it.
func (m *Machine) totals() progressTotals {
	return progressTotals{m.before.done + m.done, m.before.planned + m.planned, m.before.items.plus(m.items)}
}

// fraction returns the completed fraction of the rebalance. All buckets have equal weight.
func (m *Machine) fraction() float64 {
	if m.buckets == 0 || m.number == 0 {
		return 0
	}
	part := 1.0
	switch {
	case m.stage == cluster.StagePreparing:
		part = 0
	case m.stage == cluster.StageMoving && m.planned > 0:
		part = m.workDone() / float64(m.planned)
	}
	return min((float64(m.number-1)+part)/float64(m.buckets), 1)
}

// workDone counts the bucket's moves that are over, plus the finished parts of the ones in
// progress.
func (m *Machine) workDone() float64 {
	return min(float64(m.done+m.aborted)+max(m.parts, 0), float64(m.planned))
}

// estimate returns the rate, and how long the rest takes at that rate, if that is known.
func (m *Machine) estimate(now time.Time) (rate cluster.Rate, remaining time.Duration, known bool) {
	last := m.number == m.buckets
	switch {
	case m.stage == cluster.StageFinishing:
		return cluster.Rate{}, 0, last
	case m.stage != cluster.StageMoving, now.Sub(m.advanced) >= rateWindow:
		return cluster.Rate{}, 0, false
	}
	rate, remaining, known = m.rate.estimate(m.sample(now))
	if !last || m.paused || m.stopping {
		return rate, 0, false
	}
	return rate, remaining, known
}

// throttledEstimate estimates how long the bucket's remaining moves take at the throttle's limit of
// bytes per second. It assumes that they transfer as many bytes on average as the moves so far. It
// returns false if there is no such limit, or if too little has moved to form an average.
//
// The measured speed isn't used, because it may have been far above the limit.
func (m *Machine) throttledEstimate() (remaining time.Duration, known bool) {
	work := float64(m.before.done) + m.workDone()
	if m.Throttle.BytesPerSecond == 0 || m.carried == 0 || work < 1 {
		return 0, false
	}
	bytes := float64(m.carried) / work * (float64(m.planned) - m.workDone())
	return time.Duration(min(bytes/float64(m.Throttle.BytesPerSecond), longestEstimate.Seconds()) * float64(time.Second)), true
}

func (m *Machine) sample(now time.Time) progressSample {
	return progressSample{
		at: now, worked: m.worked, planned: m.planned, done: m.done, work: m.workDone(), items: m.items, carried: m.carried,
	}
}
