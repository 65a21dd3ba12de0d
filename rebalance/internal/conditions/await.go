package conditions

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

const (
	// Interval is the time between two checks.
	Interval = 200 * time.Millisecond
	// settledFor is how long the conditions must hold before the cluster counts as settled. It is
	// long enough to rule out a stale status: a killed standby is still listed for 5 s, and the
	// copies must have been polled twice.
	settledFor = 6 * time.Second
)

// Await calls check until it reports no unmet conditions. If settled is set, check must keep
// reporting none for 6 s. An error from check ends the wait. If ctx ends first, the error is a
// *[cluster.UnmetError].
func Await(ctx context.Context, settled bool, check func(context.Context) ([]cluster.Unmet, error)) error {
	ticker := time.NewTicker(Interval)
	defer ticker.Stop()
	last := []cluster.Unmet{{Reason: "the manager has not answered"}}
	for troubled := time.Now(); ; {
		switch unmet, err := check(ctx); {
		case ctx.Err() != nil: // the last complete answer is more useful than a timeout
		case err != nil:
			return err
		case len(unmet) > 0:
			last, troubled = unmet, time.Now()
		case settled && time.Since(troubled) < settledFor:
			last = []cluster.Unmet{
				{Condition: cluster.Settled, Reason: fmt.Sprintf("the cluster has been stable for less than %v", settledFor)},
			}
		default:
			return nil
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return &cluster.UnmetError{Unmet: last, Err: context.Cause(ctx)}
		}
	}
}
