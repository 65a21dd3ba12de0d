package move

import (
	"slices"
	"time"
)

// This file starts swaps in batches. A swap is a move that only reorders a chain: see "Swaps" in
// the package documentation.

const (
	// swapBatch limits how many swaps in one batch may have the same node as their old or new
	// active, because concurrent takeovers on a node slow each other down. With 6 swaps, clients
	// wait no longer than if the moves started one by one. With 12, they wait a third longer.
	swapBatch = 6
	// swapStragglers is how many moves of one batch may still be running when [Mover.nextSwaps]
	// starts the next batch.
	swapStragglers = 3
	// These constants size the batches of [Mover.nextSwaps] after [Mover.Hurry] was called. The
	// size starts at firstUrgentBatch, and adapts so that a batch takes about urgentBatchTime.
	// Clients wait for about half of that time, and an operation that interrupts the moves waits
	// for the whole batch.
	//
	// Batches larger than mostUrgentBatch would save little time, and a failure would interrupt
	// more takeovers.
	urgentBatchTime  = 750 * time.Millisecond
	firstUrgentBatch = 16
	mostUrgentBatch  = 64
	// urgentSwitchTime replaces urgentBatchTime as the target duration for a batch of moves that
	// have reported [Ready]. It is shorter because their data is already on disk.
	//
	// Such a batch never shrinks below firstUrgentBatch to meet the target. On overloaded nodes,
	// the round trips alone take this long.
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

// nextSwaps starts the next batch of swaps, the moves that only reorder a chain. A batch consists
// either of new swaps, or of swaps that have reported [Ready]. See "Swaps" in the package
// documentation.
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

// Hurry speeds up the moves that only reorder a chain, for when a node is about to stop. Call it
// before [Mover.Begin].
//
// These moves then run in larger batches, and wait less for busy disks. Larger batches make clients
// wait longer, but that is better than an outage if the node stops before its actives have moved.
func (m *Mover) Hurry() {
	m.starts = &urgentBatch{target: urgentBatchTime, least: swapBatch, limit: firstUrgentBatch}
	m.switches = &urgentBatch{target: urgentSwitchTime, least: firstUrgentBatch, limit: firstUrgentBatch}
}

// urgentBatch chooses how many moves to start together after [Mover.Hurry], so that each batch
// takes about the target time. It goes by the speed of the previous batch. A nil *urgentBatch is
// valid, and its methods do nothing.
type urgentBatch struct {
	target time.Duration
	least  int
	// limit is the number of moves for the next batch. size is the number of moves in the batch
	// whose speed is being measured, or 0 if there is none.
	limit, size int
	began       time.Time
}

func (b *urgentBatch) begin(size int, now time.Time) {
	// Don't time a very small batch. The measurement ignores the last [swapStragglers] moves, so it
	// would end almost at once.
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
