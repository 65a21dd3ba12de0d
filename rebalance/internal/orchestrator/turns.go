package orchestrator

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	turnTimeout  = time.Minute
	turnInterval = 50 * time.Millisecond
)

// InTurn repeats a request while it is refused because of a change of members, such as a flush.
// Unlike rebalances, these changes are short, and tools make several at a time.
//
// The request starts over instead of queueing, because its checks may no longer hold, and its
// caller may have given up. So it must not fail with [cluster.ErrMembersChanging] once it has had
// an effect. InTurn leaves it at least half of the time that ctx allows.
func InTurn(ctx context.Context, request func(context.Context) error) error {
	timeout := turnTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	for start := time.Now(); ; {
		err := request(ctx)
		if !errors.Is(err, cluster.ErrMembersChanging) || time.Since(start) >= timeout {
			return err
		}
		if !timing.Sleep(ctx, turnInterval) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

// repairChanged runs the janitor on a bucket that has just been created or flushed, and returns
// what it couldn't repair there. The run may cover other callers' buckets too.
func (c *Control) repairChanged(ctx context.Context, reason, bucket string) (problem, err error) {
	var report cluster.JanitorReport
	err = InTurn(ctx, func(ctx context.Context) (err error) {
		report, err = c.repair(ctx, reason, bucket)
		return err
	})
	for _, b := range report.Buckets {
		if b.Name == bucket {
			problem = cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{b}}.Problem()
		}
	}
	return problem, err
}
