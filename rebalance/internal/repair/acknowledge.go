package repair

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// AcknowledgeLosses stops reporting the possible losses of a bucket, and returns them. What is known about its copies doesn't change.
func (r *Repairer) AcknowledgeLosses(ctx context.Context, doc store.BucketDoc) (losses []cluster.PossibleLoss, err error) {
	err = r.withGaps(ctx, doc, func(g *Gaps) bool {
		losses, g.Losses = g.Losses, nil
		return len(losses) > 0
	})
	if err != nil {
		return nil, err
	}
	return losses, nil
}
