package move

import (
	"slices"
	"time"
)

// This file starts swaps in batches. A swap is a move that only reorders a chain: see "Swaps" in
// the package documentation.

const (
	// swapBatch limits how many swaps in one batch may involve the same node, because concurrent
	// takeovers on a node slow each other down. With 6 swaps, clients wait no longer than if the
	// moves started one by one. With 12, they wait a third longer.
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
	// urgentSwitchTime is the target duration for a batch of swaps that have already waited for
	// their disks. These swaps only have their takeover and the later steps left, so the target is
	// shorter than urgentBatchTime.
	//
	// Even if it misses the target, such a batch never gets smaller than firstUrgentBatch. On
	// overloaded nodes the round trips alone take this long, so a smaller batch would be no faster.
	urgentSwitchTime = 300 * time.Millisecond
)

// isSwap reports whether both chains have the same nodes, and the same number of slots.
func (p Plan) isSwap() bool {
	return !p.Creates() && len(p.Old) == len(p.New) && len(p.Drop)+len(p.NewCopies()) == 0
}

// swapsTwoCopies reports whether the vbucket has exactly two copies, and the move only exchanges
// their roles. Every durable write then needs both copies, in the old chain as in the new one. So
// the move can skip the steps "topology" and "barrier", which protect durable writes while the
// chain changes.
func (p Plan) swapsTwoCopies() bool { return p.isSwap() && len(p.Old.Members()) == 2 }

func onlySwaps(plans []Plan) bool {
	return !slices.ContainsFunc(plans, func(p Plan) bool { return !p.isSwap() })
}

// nextSwaps starts the next batch of swaps, the moves that only reorder a chain. It does nothing
// until nearly all swaps of the last batch have ended, or are only waiting for their disks.
//
// A batch consists either of new swaps, or of swaps that have finished waiting for their disks. The
// number of swaps per node is fixed, so a larger cluster has larger batches.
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

// batchLimits returns how many swaps the next batch may have per node, and how many in total.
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

// urgentBatch adapts the number of swaps per batch, so that each batch takes about the target time.
// It estimates the speed of a swap from the previous batch. A nil *urgentBatch is valid, and its
// methods do nothing.
type urgentBatch struct {
	target time.Duration
	least  int
	// limit is the number of swaps for the next batch. size is the number of swaps in the batch
	// that is being timed, or 0 if none is.
	limit, size int
	began       time.Time
}

func (b *urgentBatch) begin(size int, now time.Time) {
	// Very small batches can't be timed. A batch counts as ended once only a few of its swaps are
	// still running, which for a small batch is true almost from the start.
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
