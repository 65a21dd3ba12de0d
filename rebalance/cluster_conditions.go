package rebalance

import (
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/conditions"
)

// Unmet returns the reasons why the cluster is not [Healthy], [Balanced] or [Settled] now, or none if all the wanted conditions hold. Like
// [Cluster.Status], it queries no node, so it may not show a fault of the last few seconds.
func (c *Cluster) Unmet(ctx context.Context, wanted ...Condition) ([]Unmet, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	if len(wanted) == 0 || slices.ContainsFunc(wanted, func(is Condition) bool { return is != Healthy && is != Balanced && is != Settled }) {
		return nil, fmt.Errorf("%w: the conditions are %q, must be one or more of Healthy, Balanced and Settled", ErrInvalidSetting, wanted)
	}
	return conditions.Unmet(status, wanted...), nil
}

// Await waits until [Cluster.Unmet] finds nothing. With [Settled], that has to stay so for 6 s, which is long enough for an earlier fault to show. If
// ctx ends first, the error is an *[UnmetError] with the reasons. Await starts nothing: only a rebalance makes a cluster balanced.
func (c *Cluster) Await(ctx context.Context, wanted ...Condition) error {
	return c.do(ctx, func(ctx context.Context) error {
		return conditions.Await(ctx, slices.Contains(wanted, Settled), func(ctx context.Context) ([]Unmet, error) { return c.Unmet(ctx, wanted...) })
	})
}
