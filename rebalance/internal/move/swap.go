package move

import (
	"slices"
	"time"
)

// A swap is a move that only reorders a chain, as in a graceful failover. It copies no data, so
// there is no point in applying the limit on backfills to it. What a swap costs is waking
// processes, storing the map and publishing the map. Swaps that start together stay in step, and
// share all of these costs, so a [Mover] starts them in batches.

const (
	// swapBatch is how many swaps of a batch one node may take part in. A node's takeovers slow
	// each other down. With 6, clients wait no longer than for moves that start one by one, and
	// with 12 they wait a third longer.
	swapBatch = 6
	// swapStragglers is how many slow swaps may still run when the next batch starts.
	swapStragglers = 3
	// An urgent batch, as in a handover, is sized to take urgentBatchTime. The clients of its
	// vbuckets wait for about half of that time, and an interruption has to wait for the end of the
	// batch. Batches above mostUrgentBatch save little, and put more takeovers at risk.
	urgentBatchTime  = 750 * time.Millisecond
	firstUrgentBatch = 16
	mostUrgentBatch  = 64
	// urgentSwitchTime replaces urgentBatchTime for parked swaps, which only have their switch
	// left. On overloaded nodes, the round trips alone take that long, and a smaller batch would be
	// no faster. So these batches never shrink below firstUrgentBatch.
	urgentSwitchTime = 300 * time.Millisecond
)

// isSwap reports whether both chains have the same nodes, and the same number of slots.
func (p Plan) isSwap() bool {
	return !p.Creates() && len(p.Old) == len(p.New) && len(p.Drop)+len(p.NewCopies()) == 0
}

// swapsTwoCopies reports whether a chain's only two copies swap. Every durable write already needs
// both, so the move needs neither a topology with both chains, nor a barrier.
func (p Plan) swapsTwoCopies() bool { return p.isSwap() && len(p.Old.Members()) == 2 }

func onlySwaps(plans []Plan) bool {
	return !slices.ContainsFunc(plans, func(p Plan) bool { return !p.isSwap() })
}

// nextSwaps begins the next batch, once the last one is nearly done or parked. A batch consists
// either of new swaps or of ready ones. It grows with a large cluster, but no node's share of it
// does.
func (m *Mover) nextSwaps() []MoverEffect {
	if m.running() > swapStragglers {
		return nil
	}
	m.starts.end(m.now)
	m.switches.end(m.now)
	if m.mayStart() {
		if effects := m.startEach(m.chooseWider(m.batchLimits(m.starts))); len(effects) > 0 {
			m.starts.begin(len(effects), m.now)
			return effects
		}
	}
	perNode, count := m.batchLimits(m.switches)
	effects := m.proceed(perNode+m.running(), count)
	m.switches.begin(len(effects), m.now)
	return effects
}

// batchLimits returns a node's share of the next batch, and its total size.
func (m *Mover) batchLimits(urgent *urgentBatch) (perNode, count int) {
	if urgent == nil {
		return swapBatch, m.mostAfterBackfill
	}
	return urgent.limit, min(urgent.limit, mostUrgentBatch-m.running())
}

// Hurry lets the batches of swaps grow, for a node that is about to stop: against an outage, longer
// pauses are cheap. Each swap also waits for a busy disk only once. Call it before [Mover.Begin].
func (m *Mover) Hurry() {
	m.starts = &urgentBatch{target: urgentBatchTime, least: swapBatch, limit: firstUrgentBatch}
	m.switches = &urgentBatch{target: urgentSwitchTime, least: firstUrgentBatch, limit: firstUrgentBatch}
}

// urgentBatch sizes each batch to take the target time, at the pace of the last one. The methods of
// a nil urgentBatch do nothing.
type urgentBatch struct {
	target time.Duration
	least  int
	// limit is the size of the next batch, and size that of the running one, if any.
	limit, size int
	began       time.Time
}

func (b *urgentBatch) begin(size int, now time.Time) {
	if b != nil && size >= swapBatch { // a smaller one is nearly done from the start
		b.size, b.began = size, now
	}
}

func (b *urgentBatch) end(now time.Time) {
	if b == nil || b.size == 0 {
		return
	}
	perSwap := max(now.Sub(b.began)/time.Duration(b.size), time.Microsecond)
	b.limit, b.size = min(max(int(b.target/perSwap), b.least), mostUrgentBatch), 0
}
