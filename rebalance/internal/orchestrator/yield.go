package orchestrator

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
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

// CheckYielding is like [Control.CheckIdle], but accepts an operation that would yield.
func (c *Control) CheckYielding(ctx context.Context) error {
	return c.call(ctx, idleCall{orYielding: true})
}

// Urgently is like [Control.Exclusively], but an automatic rebuild or failback yields to it.
func (c *Control) Urgently(ctx context.Context, change func(ctx context.Context) error) error {
	return c.call(ctx, urgentCall{changeCall(change)})
}

// ErrNodeStopping is the error in the report of a rebalance that [Control.Interrupt] has stopped.
var ErrNodeStopping = fmt.Errorf("%w of a node that is about to shut down", cluster.ErrStopped)

type interruption struct{ kind rebalancer.Kind }

// Interrupt stops the running rebalance if it is of the given kind. It doesn't wait.
func (c *Control) Interrupt(kind rebalancer.Kind) { c.orchestrator().Send(interruption{kind}) }
