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

// timeouts chooses the timeouts for calls to etcd, based on how long recent calls have taken. A
// short timeout is normally best, because it lets the client move on quickly from a member that
// hangs. But if etcd's disks are slow, all members are slow, and the timeout has to grow.
//
// Longer timeouts don't risk two leaders. We count our lease from when we sent the renewal, not
// from when the reply arrived, so a late reply can't make us overestimate it.
type timeouts struct {
	// waited and answered both track how long the slowest recent call took. The first covers all
	// calls, including those that failed or timed out. The second only covers successful calls.
	waited, answered longestCall
}

// runner is [timeouts.run] or [timeouts.runRenewal].
type runner func(ctx context.Context, call func(ctx context.Context) error) error

// run runs a call with a timeout. The timeout is twice as long as the slowest recent call took, but
// at least callTimeout and at most maxCallTimeout.
func (t *timeouts) run(ctx context.Context, call func(ctx context.Context) error) error {
	return t.runWithin(ctx, t.waited.timeout(), call)
}

// runRenewal runs a lease renewal with a timeout. Unlike [timeouts.run], it bases the timeout on
// successful calls only.
//
// The reason is that all calls time out while etcd holds an election of its own. If that lengthened
// the timeout, a renewal could still be hanging when the election is over, and be retried too late
// to save the lease.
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
	return namingSilence("", err)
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
