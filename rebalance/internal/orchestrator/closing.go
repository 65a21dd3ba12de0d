package orchestrator

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

// A vbucket has no active in the middle of its takeover, so a manager that closes lets its
// takeovers finish first. It stops the rebalancer for that, but doesn't end the rebalance. The
// store still shows the rebalance as unfinished, so the next manager reports it as interrupted, and
// resumes it if it can.

// closeCall announces that the manager is closing. The orchestrator answers when no move is
// running. The answer's value says whether a rebalance was running.
type closeCall struct{}

// closePublishTimeout is how long a closing manager waits for the nodes to get the last maps. It is
// short, because a node may be down.
const closePublishTimeout = 2 * time.Second

// FinishTakeovers prepares for the manager's exit. It ends the moves of a running rebalance, waits
// for those that have begun to switch to their new chains, and publishes the resulting maps. No
// rebalance can start afterwards.
func (c *Control) FinishTakeovers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.Limits.Move.Takeover)
	defer cancel()
	answer, err := c.orchestrator().Call(ctx, closeCall{})
	if wasRunning, _ := answer.(bool); err != nil || !wasRunning {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, closePublishTimeout)
	defer cancel()
	docs, err := c.Buckets.List(ctx)
	if err != nil { // no takeover is affected, and the next manager publishes the maps
		c.log.Warn("maps_not_published", "err", err)
	}
	for _, doc := range docs {
		c.Buckets.TryPublish(ctx, doc.Name, c.log.With("bucket", doc.Name))
	}
	return nil
}

func (o *orchestrator) handleClose(c *actors.Context, from actors.From) {
	o.machine.isClosing = true
	if o.run == nil || o.run.over || o.run.isSuspended {
		from.Reply(o.run != nil)
		return
	}
	o.closers = append(o.closers, from)
	c.Send(o.run.pid, rebalancer.Stop{})
}

// suspends is called when the rebalancer has ended. It reports whether [orchestrator.handleClose]
// has caused that, in which case the rebalance must be left unfinished.
func (o *orchestrator) suspends(report cluster.Report) bool {
	for _, from := range o.closers {
		from.Reply(true)
	}
	o.closers = nil
	if o.machine.isClosing && report.Outcome == cluster.Stopped && o.machine.state != cluster.Stopping {
		o.run.isSuspended = true
	}
	return o.run.isSuspended
}
