package move

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/schedule"
)

// A swap is a move that only reorders a chain, as in a graceful failover. Its streams already
// exist, so the limit on backfills protects nothing. Its cost is that of waking processes, storing
// the map and publishing it. Swaps that start together stay in step and share all of these, so a
// [Mover] starts them in batches.

const (
	// swapBatch is a node's share of a batch. Its takeovers slow each other down: with 6, clients
	// wait no longer than for moves that start one by one, and with 12 a third longer.
	swapBatch = 6
	// swapStragglers is how many slow swaps may still run when the next batch starts.
	swapStragglers = 3
	// An urgent batch is sized to take urgentBatchTime. Its vbuckets pause for about half as long,
	// and an interruption waits for its end. Batches above mostUrgentBatch save little, and put
	// more takeovers at risk.
	urgentBatchTime  = 750 * time.Millisecond
	firstUrgentBatch = 16
	mostUrgentBatch  = 64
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

// chooseSwaps returns the next batch, once the last one is nearly done. A batch grows with a
// large cluster, but no node's share of it does.
func (m *Mover) chooseSwaps() []schedule.Move {
	if len(m.inFlight) > swapStragglers {
		return nil
	}
	if m.urgent == nil {
		return m.chooseWider(swapBatch, m.mostAfterBackfill)
	}
	size := m.urgent.nextSize(m.now)
	starts := m.chooseWider(size, size)
	*m.urgent = urgentBatch{len(starts), m.now}
	return starts
}

// Hurry lets the batches of swaps grow, for a node that is about to stop: against an outage, longer
// pauses are cheap. Call it before [Mover.Begin].
func (m *Mover) Hurry() { m.urgent = &urgentBatch{} }

// urgentBatch is a group of swaps that have started together.
type urgentBatch struct {
	size  int
	began time.Time
}

// nextSize returns how many swaps fit into [urgentBatchTime], at the pace of b.
func (b urgentBatch) nextSize(now time.Time) int {
	if b.size == 0 {
		return firstUrgentBatch
	}
	perSwap := max(now.Sub(b.began)/time.Duration(b.size), time.Microsecond)
	return min(max(int(urgentBatchTime/perSwap), swapBatch), mostUrgentBatch)
}
