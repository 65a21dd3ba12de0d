package move

import (
	"slices"
	"time"
)

// This file starts swaps in batches. A swap is a move that only reorders a chain: see "Swaps" in
// the package documentation.

const (
	// swapBatch is how many swaps of a batch one node may take part in. A node's takeovers slow
	// each other down. With 6 swaps, clients wait no longer than for moves that start one by one.
	// With 12, they wait a third longer.
	swapBatch = 6
	// swapStragglers is how many slow swaps may still run when the next batch starts.
	swapStragglers = 3
	// These constants size the batches of swaps after [Mover.Hurry] was called, as when a node is
	// about to stop. Each batch is made so large that it should take urgentBatchTime. The clients
	// of its vbuckets wait for about half of that time, and an operation that interrupts the moves
	// has to wait for the end of the batch.
	//
	// The first batch has firstUrgentBatch swaps. No batch has more than mostUrgentBatch, because
	// larger ones save little time, and put more takeovers at risk.
	urgentBatchTime  = 750 * time.Millisecond
	firstUrgentBatch = 16
	mostUrgentBatch  = 64
	// urgentSwitchTime replaces urgentBatchTime for a batch of swaps that have already waited for
	// their disks, and only have their takeover and the steps after it left.
	//
	// Such a batch never shrinks below firstUrgentBatch swaps, even if it misses this target. On
	// overloaded nodes, the round trips alone take as long as urgentSwitchTime, so a smaller batch
	// would be no faster.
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

// nextSwaps begins the next batch, once nearly all swaps of the last batch have ended or are
// parked. A batch consists either of new swaps, or of swaps that are ready for their switch. A
// larger cluster has larger batches, but each node's share of a batch stays the same.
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

// Hurry makes the mover finish its swaps sooner, for when a node is about to stop. Call it before
// [Mover.Begin]. It has two effects:
//   - The batches of swaps may grow. Larger batches make clients wait longer, but that is better
//     than the outage that follows if the node stops before its actives have moved.
//   - Each swap waits for a busy disk only once, instead of twice.
func (m *Mover) Hurry() {
	m.starts = &urgentBatch{target: urgentBatchTime, least: swapBatch, limit: firstUrgentBatch}
	m.switches = &urgentBatch{target: urgentSwitchTime, least: firstUrgentBatch, limit: firstUrgentBatch}
}

// urgentBatch chooses the size of each batch so that the batch should take the target time. It
// assumes that the swaps will be as fast as those of the previous batch. The methods of a nil
// urgentBatch do nothing.
type urgentBatch struct {
	target time.Duration
	least  int
	// limit is the size of the next batch, and size that of the running one, if any.
	limit, size int
	began       time.Time
}

func (b *urgentBatch) begin(size int, now time.Time) {
	// Don't time a batch with fewer than swapBatch swaps. The next batch starts as soon as only a
	// few swaps are still running, which for so small a batch is almost at once. Its duration would
	// say nothing about the speed of its swaps.
	if b != nil && size >= swapBatch {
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
