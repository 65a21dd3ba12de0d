package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// An engine before 7.6.4 leaves a document that it can't read out of a backfill, and the move would
// then delete the only trace of it. So once the new copies are built, the old active is read in
// full, and compared with its keys. If documents are missing, that becomes a finding, and
// [bucketWork.recheck] refuses the switch.

// maxSourceChecks is how many copies are read at once. Each open stream holds memory on its engine.
const maxSourceChecks = 4

// needsSourceCheck reports whether a move builds a copy from an engine that may skip documents.
func (p *Parts) needsSourceCheck(plan move.Plan) bool {
	return len(plan.NewCopies()) > 0 && vbstream.SkipsUnreadable(p.Health.Node(plan.From).Version)
}

// reportReady asks the rebalancer for permission to switch to the new chain.
func (m *runningMove) reportReady(c *actors.Context) {
	if !m.plan.ChecksSource {
		c.Send(m.parent, moveReady{vb: m.plan.VB})
		return
	}
	c.Go(func(ctx context.Context) any {
		if err := m.checkSource(ctx); ctx.Err() == nil {
			m.parent.Send(moveReady{m.plan.VB, err})
		}
		return nil
	})
}

func (m *runningMove) checkSource(ctx context.Context) error {
	// A copy can only be read once it is on disk. If the node can't write to its disk, the move is
	// the only way to save the changes in its memory, so it must not wait for that.
	if node := m.Health.Node(m.plan.From); node.IsFullFor(m.bucket) && !node.OnlyLacksMemoryFor(m.bucket) {
		m.log.Warn("source_not_checked", "node", node.Name, "reason", node.Reason)
		return nil
	}
	if err := m.sourceChecks.Acquire(ctx, 1); err != nil {
		return err
	}
	defer m.sourceChecks.Release(1)
	if err := m.ReadCopy(ctx, m.bucket, m.plan.From, m.plan.VB); err != nil {
		return fmt.Errorf("checking that %s has left out no document: %w", m.plan.From, err)
	}
	return nil
}
