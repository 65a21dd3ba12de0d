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
	// settledFor is how long the conditions must hold before the cluster counts as settled. A
	// status can lag behind a failure, and this time is long enough for the failure to show. For
	// example, a standby that was killed is still listed for 5 s, and the state of the copies is
	// only known after two polls.
	settledFor = 6 * time.Second
)

// Await calls the function check repeatedly, until check reports no unmet conditions. If the
// argument settled is true, check must keep reporting none for 6 s. If check returns an error,
// Await returns that error. If ctx ends first, the error is a *[cluster.UnmetError].
func Await(ctx context.Context, settled bool, check func(context.Context) ([]cluster.Unmet, error)) error {
	ticker := time.NewTicker(Interval)
	defer ticker.Stop()
	last := []cluster.Unmet{{Kind: cluster.ProblemUnchecked, Reason: "the manager has not answered"}}
	for troubled := time.Now(); ; {
		switch unmet, err := check(ctx); {
		case ctx.Err() != nil: // ignore this check: the previous one's reasons say more than a timeout
		case err != nil:
			return err
		case len(unmet) > 0:
			last, troubled = unmet, time.Now()
		case settled && time.Since(troubled) < settledFor:
			reason := fmt.Sprintf("the cluster has been stable for less than %v", settledFor)
			last = []cluster.Unmet{{Condition: cluster.Settled, Kind: cluster.ProblemTooRecent, Reason: reason}}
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
