package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// leaseTime is how long etcd keeps the lease without a renewal. We consider the lease lost
	// earlier, after ownTime, so that we stop leading before another manager can start. For the
	// same reason, we count from when a renewal was sent, whereas etcd counts from its arrival.
	leaseTime     = 5 * time.Second
	ownTime       = 4 * time.Second
	renewInterval = time.Second
	// requestTimeout is how long requests may keep failing before we give the lease up, even if its
	// renewals still succeed.
	requestTimeout = 10 * time.Second
	// retryDelay is the delay before a failed call is retried.
	retryDelay = 100 * time.Millisecond
)

// errPaused explains a lease that has expired although no call failed.
var errPaused = errors.New("this process or its machine was paused for too long")

// lease is our term as the leader. It is renewed until it is lost or closed.
type lease struct {
	calls    calls
	timeouts *timeouts
	id       int64
	// leader is the value that we wrote to the leader key, which is attached to the lease. It
	// contains a random ID, so no other term has the same value.
	leader string

	// ctx ends when the lease is lost or closed.
	ctx     context.Context
	cancel  context.CancelFunc
	lost    chan struct{}
	running task.Group
	log     *slog.Logger

	mu  sync.Mutex
	end time.Time // in boot time, which keeps running while the machine is suspended
	err error
}

func newLease(c calls, t *timeouts, won candidate, log *slog.Logger) *lease {
	l := &lease{calls: c, timeouts: t, log: log, id: won.id, leader: won.leader, lost: make(chan struct{}), end: won.sent.Add(ownTime)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.start(l.keepAlive)
	return l
}

// start runs work in the background. If it panics, the lease is lost.
func (l *lease) start(work func()) {
	l.running.Start(func() error { work(); return nil }, func(crash error) {
		if crash != nil {
			task.Report(l.log, crash)
			_ = l.lose(crash) // Err returns it
		}
	})
}

// keepAlive renews the lease.
func (l *lease) keepAlive() {
	for {
		var sent time.Time
		err := l.retry(l.timeouts.runRenewal, func(ctx context.Context) (bool, error) {
			sent = timing.BootTime()
			err := l.calls.KeepAliveOnce(ctx, l.id)
			if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return true, l.lose(err)
			}
			return err == nil, err
		})
		if err != nil {
			return
		}
		l.setEnd(sent.Add(ownTime))
		if !timing.Sleep(l.ctx, renewInterval-timing.BootTime().Sub(sent)) {
			return
		}
	}
}

// retry repeats an etcd request until the request's function returns true. The runner applies a
// timeout to each try.
//
// retry gives up when the lease expires by our own clock, or after requestTimeout in total. In
// either case it marks the lease as lost, so this manager stops being the leader.
func (l *lease) retry(run runner, f func(ctx context.Context) (done bool, err error)) error {
	limit := timing.BootTime().Add(requestTimeout)
	left := func() time.Duration {
		now := timing.BootTime()
		return min(l.ends().Sub(now), limit.Sub(now))
	}
	for last := errPaused; ; {
		if err := l.Err(); err != nil {
			return err
		}
		if left() <= 0 {
			return l.lose(last)
		}
		ctx, cancel := context.WithTimeout(l.ctx, left())
		var done bool
		err := run(ctx, func(ctx context.Context) (err error) {
			done, err = f(ctx)
			return err
		})
		cancel()
		if done {
			return err
		}
		last = err
		if !timing.Sleep(l.ctx, min(retryDelay, left())) {
			return cmp.Or(l.Err(), l.ctx.Err())
		}
	}
}

// setEnd sets the time at which we consider the lease expired. It does nothing if the lease is
// already lost.
func (l *lease) setEnd(end time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.end = end
	}
}

// lose ends the lease, and returns why it has ended.
func (l *lease) lose(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = fmt.Errorf("store lost: %w", err)
		l.end = timing.BootTime()
		close(l.lost)
		l.cancel()
	}
	return l.err
}

// Lost is closed when the store is lost. The process must exit then, because another
// manager may lead.
func (l *lease) Lost() <-chan struct{} { return l.lost }

// Err returns why the store is lost, or nil.
func (l *lease) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

func (l *lease) ends() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

// Until returns the time at which this manager will consider the lease expired, unless it is
// renewed. No other manager can open the store before then.
//
// Compare the result with time.Now at once, rather than keeping it. The lease is timed with a clock
// that keeps running while the machine is suspended, and the result is only converted from that
// clock.
func (l *lease) Until() time.Time { return time.Now().Add(l.ends().Sub(timing.BootTime())) }

// close revokes the lease. If that fails, the lease expires by itself.
func (l *lease) close() {
	l.cancel()
	l.running.Wait()
	l.setEnd(timing.BootTime()) // another manager may lead as soon as etcd gets the request
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	_ = l.calls.Revoke(ctx, l.id)
}
