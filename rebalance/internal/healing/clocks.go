package healing

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
)

// clockInterval is the time between two checks of the engines' clocks. Each check makes an engine
// gather all statistics of a bucket.
const clockInterval = 10 * time.Second

// The messages with which the [process] actor keeps checking the engines' clocks.
type (
	clocksDue     struct{}
	clocksChecked struct{}
)

func (p *process) checkClocks(c *actors.Context) {
	c.Go(func(ctx context.Context) any {
		if failed := p.Health.CheckClocks(ctx, "", p.Health.Running()); len(failed) > 0 {
			p.log.Debug("clocks_not_read", "errs", failed) // the health checks report a node that doesn't answer
		}
		return clocksChecked{}
	})
}

// prepareEvacuation makes way for a step that [kind.evacuates] a node. It also stores a
// [catalog.Failback] with the node's actives, so that the node gets them back once it is healthy.
// A [flapStep] counts as a crash, which doubles the delay of the node's next failback.
func (s *Service) prepareEvacuation(ctx context.Context, next *step) error {
	if next.basis.Run.Yields() {
		if err := s.Orchestrator.Yield(ctx); err != nil {
			return err
		}
	}
	name := next.nodes[0]
	return s.edit(ctx, func(h *catalog.Healing) {
		for _, doc := range named(next.basis.Buckets, next.order.Buckets) {
			if owed := (catalog.Failback{Node: name, Bucket: doc.Name, VBuckets: activesOn(doc, name)}); next.kind == flapStep {
				h.ExpectFailback(owed, next.basis.At)
			} else {
				h.AddFailback(owed)
			}
		}
	})
}
