package nodes

import (
	"context"
	"fmt"
	"strconv"
	"time"
)

// ReadClock returns the time by which a node's engine expires documents, or the zero time if the
// engine doesn't report it. The node must have loaded the bucket.
func (n *Nodes) ReadClock(ctx context.Context, node, bucket string) (time.Time, error) {
	stats, err := StatsOn(ctx, n.Guard.SendFor(Look), 0, node, bucket, "", "time")
	if err != nil || stats["time"] == "" {
		return time.Time{}, err
	}
	seconds, err := strconv.ParseInt(stats["time"], 10, 64)
	if err != nil {
		return time.Time{}, fmt.Errorf("the engine's time: %w", err)
	}
	return time.Unix(seconds, 0), nil
}
