package nodes

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
)

// ReadClock returns the time by which a node's engine expires documents, or the zero time if the
// engine doesn't report it. The node must have loaded the bucket.
func (n *Nodes) ReadClock(ctx context.Context, node, bucket string) (time.Time, error) {
	stats, err := StatsOn(ctx, n.Guard.SendFor(Look), 0, node, bucket, "", stat.Time)
	if err != nil {
		return time.Time{}, err
	}
	return stats.Clock()
}
