package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file lets short operations, such as a change of members or the creation of a bucket, take
// turns instead of making each other fail.

// turnTimeout is how long a request may wait for its turn.
const turnTimeout = time.Minute

// ErrBucketBeingCreated makes a request start over: see [Control.InTurn].
var ErrBucketBeingCreated = fmt.Errorf("%w: a bucket is being created", cluster.ErrMembersChanging)

// InTurn calls a request. If that fails with [cluster.ErrMembersChanging], a short operation is in
// the way, such as the removal of a node or the flush of a bucket. InTurn then waits in the
// orchestrator's queue for that operation's end, and calls the request again.
//
// The request starts over, because its checks may no longer hold. So it must not fail with that
// error once it has had an effect. The wait ends after a minute, or after half of the time that ctx
// allows if that is sooner, so that the last attempt has time to finish.
func (c *Control) InTurn(ctx context.Context, request func(context.Context) error) error {
	timeout := turnTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := request(ctx)
		if !errors.Is(err, cluster.ErrMembersChanging) || waiting.Err() != nil {
			return err
		}
		// If the wait fails, the next attempt says why: it is refused again, or finds the
		// orchestrator gone.
		_ = c.call(waiting, turn{awaitsBuckets: errors.Is(err, ErrBucketBeingCreated)})
		if ctx.Err() != nil {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

// RepairBucket runs the janitor on a bucket that has just been created or flushed. The first result
// describes what the janitor couldn't repair in that bucket. The second is an error of the janitor
// run as a whole.
func (c *Control) RepairBucket(ctx context.Context, reason, bucket string) (problem, err error) {
	var report cluster.JanitorReport
	err = c.InTurn(ctx, func(ctx context.Context) (err error) {
		report, err = actors.Call[cluster.JanitorReport](ctx, c.orchestrator(), wish{reason: reason, buckets: []string{bucket}})
		return err
	})
	for _, b := range report.Buckets {
		if b.Name == bucket {
			problem = cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{b}}.Problem()
		}
	}
	return problem, err
}

type (
	bucketBegun struct{}
	bucketEnded struct{}
)

// NewBucket keeps rebalances from starting while a bucket is being stored and set up.
type NewBucket struct {
	control *Control
	end     func()
}

// NewBucket returns the turn of a bucket that is about to be created. The caller must call its End.
func (c *Control) NewBucket() *NewBucket { return &NewBucket{control: c, end: func() {}} }

// Store calls a function that stores the bucket, unless an operation is running. No node can be
// removed between that check and the write: see [Control.awaitNewBuckets].
func (b *NewBucket) Store(ctx context.Context, store func() error) error {
	c, orchestrator := b.control, b.control.orchestrator()
	orchestrator.Send(bucketBegun{})
	b.end = sync.OnceFunc(func() { orchestrator.Send(bucketEnded{}) })
	done, err := c.storingBucket.Take(ctx, "", "")
	if err != nil {
		return err
	}
	defer done()
	if _, err := orchestrator.Call(ctx, idleCall{}); err != nil {
		return err
	}
	return store()
}

// End lets rebalances start again. It may be called more than once.
func (b *NewBucket) End() { b.end() }

// IsCreatingBucket reports whether a new bucket is being stored, or has yet to be set up.
func (c *Control) IsCreatingBucket() bool { return c.isCreatingBucket.Load() }

// awaitNewBuckets waits for any running call of [NewBucket.Store], so that the caller can't
// overlook a new bucket on a node that it is about to remove. If the caller is a running operation,
// later calls fail until that operation ends.
func (c *Control) awaitNewBuckets(ctx context.Context) error {
	done, err := c.storingBucket.Take(ctx, "", "")
	if err == nil {
		done()
	}
	return err
}
