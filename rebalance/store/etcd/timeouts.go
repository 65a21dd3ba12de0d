package etcd

import (
	"context"
	"sync"
	"time"
)

const (
	// callTimeout is the timeout of a call while etcd is fast. After a timeout, the client tries
	// the next endpoint.
	callTimeout = time.Second
	// maxCallTimeout leaves time for a few attempts within requestTimeout.
	maxCallTimeout = 4 * time.Second
	// slowPeriod is how long a slow call lengthens the timeouts.
	slowPeriod = time.Minute
)

// timeouts adapts the timeout of calls to etcd's speed. A short timeout lets the client move on
// quickly from a member that hangs. But if etcd's disks are slow, no member can answer that
// quickly, so the timeout must grow.
//
// A long timeout can't make us lead for longer than etcd keeps our lease. We count the lease's time
// from when a renewal was sent, however late the answer arrives.
type timeouts struct {
	// waited is the longest recent call, including those that failed or timed out. answered is the
	// longest recent call that succeeded.
	waited, answered longestCall
}

// runner is [timeouts.run] or [timeouts.runRenewal].
type runner func(ctx context.Context, call func(ctx context.Context) error) error

// run runs a call with a timeout. The timeout is twice as long as the slowest recent call took, but
// at least callTimeout and at most maxCallTimeout.
func (t *timeouts) run(ctx context.Context, call func(ctx context.Context) error) error {
	return t.runWithin(ctx, t.waited.timeout(), call)
}

// runRenewal is like run, but only calls that have succeeded lengthen its timeout. While etcd
// elects its own leader, all calls time out. If those calls lengthened the timeout, the renewal
// would not be retried in time to save the lease.
func (t *timeouts) runRenewal(ctx context.Context, call func(ctx context.Context) error) error {
	return t.runWithin(ctx, t.answered.timeout(), call)
}

func (t *timeouts) runWithin(ctx context.Context, timeout time.Duration, call func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	err := call(ctx)
	t.waited.record(time.Since(began))
	if err == nil && ctx.Err() == nil {
		t.answered.record(time.Since(began))
	}
	return err
}

// longestCall is the longest call of the last slowPeriod.
type longestCall struct {
	mu    sync.Mutex
	took  time.Duration
	ended time.Time
}

func (l *longestCall) record(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if took >= l.took || time.Since(l.ended) > slowPeriod {
		l.took = took
		l.ended = time.Now()
	}
}

func (l *longestCall) timeout() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(2*l.took, callTimeout), maxCallTimeout)
}
