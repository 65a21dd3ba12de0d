package orchestrator

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// ErrYielded is the error in the report of an automatic rebuild or failback that was stopped to
// make way for a more urgent request.
var ErrYielded = fmt.Errorf("%w, to make way for a returning node or another rebalance", cluster.ErrStopped)

// urgentCall wraps a call that takes priority over an automatic rebuild or failback. If one is
// running, the orchestrator stops it, and handles the call once it has ended.
type urgentCall struct{ call any }

// Yield stops an automatic rebuild or failback, and waits for its end. It fails if any other
// operation is running.
func (c *Control) Yield(ctx context.Context) error { return c.call(ctx, urgentCall{idleCall{}}) }

// ErrNodeStopping is the error in the report of a rebalance that [Control.Interrupt] has stopped.
var ErrNodeStopping = fmt.Errorf("%w of a node that is about to shut down", cluster.ErrStopped)

type interruption struct{ kind rebalancer.Kind }

// Interrupt stops the running rebalance if it is of the given kind. It doesn't wait.
func (c *Control) Interrupt(kind rebalancer.Kind) { c.orchestrator().Send(interruption{kind}) }

// checkBeforeYield returns an error if it is already clear that a node can't be added back, for
// example because it is down. Adding a node back stops an automatic rebuild or failback, so
// checking first avoids stopping one in vain.
func (c *Control) checkBeforeYield(ctx context.Context, name string) error {
	if err := c.call(ctx, idleCall{orYielding: true}); err != nil || c.CurrentRun() == nil {
		return err
	}
	if _, err := c.Members.Named([]string{name}); err != nil {
		return err
	}
	for range rechecks {
		if c.checkPresent(name) == nil {
			return nil
		}
		health.CheckNow(c.System, []string{name})
		if !timing.Sleep(ctx, recheckInterval) {
			return context.Cause(ctx)
		}
	}
	return c.checkPresent(name)
}

// [Control.checkBeforeYield] polls a node for a few seconds before giving up on it, because the
// node may have just started.
const (
	rechecks        = 12
	recheckInterval = 250 * time.Millisecond
)

// checkPresent returns an error if a node is gone or warming up.
func (c *Control) checkPresent(name string) error {
	for _, n := range c.NodeStatuses() {
		switch {
		case n.Node != name:
		case n.Problem == cluster.NodeWarmingUp:
			return &cluster.NodeError{Node: name, Err: fmt.Errorf("%s: %w", n.Reason, mcbp.StatusTemporaryFailure)}
		case n.Gone():
			return &cluster.NodeError{Node: name, Err: nodes.DownError(n, nil)}
		}
	}
	return nil
}
