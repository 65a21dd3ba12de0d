package rebalance

import "context"

// changeRetrying is like [Cluster.change], but retries the call for a limited time if it is refused
// because a short operation, such as the removal of a node, is in the way.
func (c *Cluster) changeRetrying(ctx context.Context, call func(context.Context) error) error {
	return c.change(ctx, func(ctx context.Context) error { return c.control.InTurn(ctx, call) })
}

// askRetrying is [ask] with the same retries as [Cluster.changeRetrying].
func askRetrying[T any](ctx context.Context, c *Cluster, call func(context.Context) (T, error)) (T, error) {
	return ask(ctx, c, func(ctx context.Context) (result T, err error) {
		err = c.control.InTurn(ctx, func(ctx context.Context) (err error) {
			result, err = call(ctx)
			return err
		})
		return result, err
	})
}
