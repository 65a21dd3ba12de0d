package orchestrator

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file lets a request wait for a change of members to end, instead of failing at once.

const (
	membersChangeTimeout  = time.Minute
	membersChangeInterval = 50 * time.Millisecond
)

// RetryWhileMembersChange repeats a request for as long as it fails with
// [cluster.ErrMembersChanging]. That error means that a short operation is in the way, such as the
// removal of a node or the flush of a bucket. Tools start several of these at a time, and expect
// all of them to succeed.
//
// The request starts over instead of waiting in a queue, because its checks may no longer hold, and
// its caller may have given up. So a request must not fail with that error once it has had an
// effect. The retries end after a minute, or after half of the time that ctx allows if that is
// sooner, so that the last attempt has time to finish.
func RetryWhileMembersChange(ctx context.Context, request func(context.Context) error) error {
	timeout := membersChangeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	for start := time.Now(); ; {
		err := request(ctx)
		if !errors.Is(err, cluster.ErrMembersChanging) || time.Since(start) >= timeout {
			return err
		}
		if !timing.Sleep(ctx, membersChangeInterval) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

// repairChanged runs the janitor on a bucket that has just been created or flushed. The first
// result describes what the janitor couldn't repair in that bucket. The second is an error of the
// janitor run as a whole.
func (c *Control) repairChanged(ctx context.Context, reason, bucket string) (problem, err error) {
	var report cluster.JanitorReport
	err = RetryWhileMembersChange(ctx, func(ctx context.Context) (err error) {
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
