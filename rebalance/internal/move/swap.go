package move

import (
	"slices"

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
)

// isSwap reports whether both chains have the same nodes, and the same number of slots.
func (p Plan) isSwap() bool {
	return !p.Creates() && len(p.Old) == len(p.New) && len(p.Drop)+len(p.NewCopies()) == 0
}

// needsBothChains reports whether the new chain must be added to the old active's topology. If two
// copies swap, that would change nothing: every durable write already needs both.
func (p Plan) needsBothChains() bool { return !p.isSwap() || len(p.Old.Members()) != 2 }

func onlySwaps(plans []Plan) bool {
	return !slices.ContainsFunc(plans, func(p Plan) bool { return !p.isSwap() })
}

// chooseSwaps returns the next batch, once the last one is nearly done. A batch grows with a
// large cluster, but no node's share of it does.
func (m *Mover) chooseSwaps() []schedule.Move {
	if len(m.inFlight) > swapStragglers {
		return nil
	}
	return m.chooseWider(swapBatch, m.mostAfterBackfill)
}
