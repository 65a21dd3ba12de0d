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

// timeouts adapts the timeout of calls to etcd's speed. It has to be short to get past a member
// that hangs, but if etcd's disks are slow, no member can answer that quickly. Safety doesn't
// depend on it, because a lease counts from when its renewal was sent.
type timeouts struct {
	// waited is the longest recent call, and answered the longest that has succeeded.
	waited, answered longestCall
}

// runner is [timeouts.run] or [timeouts.runRenewal].
type runner func(ctx context.Context, call func(ctx context.Context) error) error

// run runs a call with a timeout of twice the longest recent call.
func (t *timeouts) run(ctx context.Context, call func(ctx context.Context) error) error {
	return t.runWithin(ctx, t.waited.timeout(), call)
}

// runRenewal is like run, but only allows more time if slow calls have succeeded. While etcd elects
// a leader, all calls hang, and only a prompt retry saves the lease.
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
