package rebalancer

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// nodeCopies has the copies of a bucket, by node.
type nodeCopies = map[string]workercmd.Copies

// readEarlier reads the copies of all buckets of a handover, so that their swaps can share one wait
// for the disks. It ignores errors: without an answer, a swap only waits longer.
func (p *Parts) readEarlier(ctx context.Context, order Order, buckets []string) map[string]nodeCopies {
	if order.Kind != Handover {
		return nil
	}
	earlier, _ := engineconn.Each(buckets, func(bucket string) (nodeCopies, error) {
		doc, err := p.Buckets.Get(ctx, bucket)
		if err != nil {
			return nil, err
		}
		return p.Workers.Query(ctx, bucket, doc.Servers)
	})
	return earlier
}
