package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
)

// changeInTurn is like [Cluster.change], for a call that can't run at the same time as a change of
// members. If such a change is in progress, the call waits for it to end: see
// [orchestrator.InTurn].
func (c *Cluster) changeInTurn(ctx context.Context, call func(context.Context) error) error {
	return c.change(ctx, func(ctx context.Context) error { return orchestrator.InTurn(ctx, call) })
}

// askInTurn is like [ask], but waits for a change of members to end, as [Cluster.changeInTurn]
// does.
func askInTurn[T any](ctx context.Context, c *Cluster, call func(context.Context) (T, error)) (T, error) {
	return ask(ctx, c, func(ctx context.Context) (result T, err error) {
		err = orchestrator.InTurn(ctx, func(ctx context.Context) (err error) {
			result, err = call(ctx)
			return err
		})
		return result, err
	})
}
