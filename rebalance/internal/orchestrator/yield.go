package orchestrator

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// An automatic rebuild or failback must not hold up an operator's rebalance, or a node that is
// being added back. So it yields to those requests: the automatic run is stopped, and the request
// is handled as soon as that run has ended. The rebuild or failback stays pending, so it starts
// again later, unless the request cancels it.

// ErrYielded is the error in the report of an automatic rebuild or failback that was stopped to
// make way for a more urgent request.
var ErrYielded = fmt.Errorf("%w, to make way for a returning node or another rebalance", cluster.ErrStopped)

// urgentCall wraps a call that takes priority over an automatic rebuild or failback. If one is
// running, the orchestrator stops it, and handles the call once it has ended.
type urgentCall struct{ call any }

type deferredCall struct {
	from actors.From
	call any
}

// Yield stops an automatic rebuild or failback, and waits for its end. It fails if any other
// operation is running.
func (c *Control) Yield(ctx context.Context) error { return c.call(ctx, urgentCall{idleCall{}}) }

func (o *orchestrator) canYield() bool { return o.run != nil && o.run.kind.Yields() }

func (o *orchestrator) handleUrgent(c *actors.Context, from actors.From, call any) error {
	if !o.canYield() {
		return o.HandleCall(c, from, call)
	}
	o.deferred = append(o.deferred, deferredCall{from, call})
	o.stopRun(c, o.run.kind, ErrYielded)
	return nil
}

// ErrNodeStopping is the error in the report of a rebalance that [Control.Interrupt] has stopped.
var ErrNodeStopping = fmt.Errorf("%w of a node that is about to shut down", cluster.ErrStopped)

type interruption struct{ kind rebalancer.Kind }

// Interrupt stops the running rebalance if it is of the given kind. It doesn't wait.
func (c *Control) Interrupt(kind rebalancer.Kind) { c.orchestrator().Send(interruption{kind}) }

func (o *orchestrator) stopRun(c *actors.Context, kind rebalancer.Kind, why error) {
	if o.machine.isMoving() && o.run.kind == kind {
		o.run.stopped = why
		o.perform(c, o.machine.stop(o.callers.newID(), o.run.id))
	}
}

// handleDeferred handles each [urgentCall] that was waiting for an automatic rebalance to stop. A
// waiting failover has already begun by now, and makes those calls fail.
func (o *orchestrator) handleDeferred(c *actors.Context) {
	deferred := o.deferred
	o.deferred = nil
	for _, d := range deferred {
		if err := o.HandleCall(c, d.from, d.call); err != nil {
			d.from.Fail(err)
		}
	}
}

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
