package comparison

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// DoubtExpiries keeps the replicas of a node whose clock is slow from becoming active unchecked:
// see [findings.Bucket.Suspect]. Buckets without a maximum TTL aren't concerned.
func (c *Comparer) DoubtExpiries(ctx context.Context, node string) error {
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		limits, err := c.MaxTTLs(ctx, doc)
		if err == nil && limits.LimitAny() {
			err = c.Findings.Update(ctx, doc, func(b findings.Bucket) error {
				b.Suspect(doc, node)
				return nil
			})
		}
		if err != nil && !errors.Is(err, store.ErrNotFound) { // the bucket may have been deleted
			return err
		}
	}
	return nil
}
