package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/shearpin/shearpin/rebalance/internal/wakeful"
)

const (
	// leaseTime is how long etcd waits for a renewal. We end earlier, after ownTime: etcd counts from when a renewal arrives, we from when
	// it was sent.
	leaseTime = 5 * time.Second
	ownTime   = 4 * time.Second
	renewal   = time.Second
	// workTime is how long an etcd may renew leases and do nothing else.
	workTime = 10 * time.Second
	// callTime is what a call has. After it, the client asks the next endpoint.
	callTime = time.Second
	// pause separates a call that failed from the next.
	pause = 100 * time.Millisecond
)

// errStoodStill explains why the time has passed without a call that failed.
var errStoodStill = errors.New("this process or its machine was paused for too long")

// lease is our time as the leader. It is renewed until it is lost or closed.
type lease struct {
	calls calls
	id    int64
	// leader is the value of the key that has the lease. Nobody else ever has the same.
	leader string

	// ctx ends when the lease is lost or closed.
	ctx     context.Context
	cancel  context.CancelFunc
	lost    chan struct{}
	running sync.WaitGroup

	mu  sync.Mutex
	end time.Time // on the wakeful clock
	err error
}

func newLease(c calls, id int64, leader string, sent time.Time) *lease {
	l := &lease{calls: c, id: id, leader: leader, lost: make(chan struct{}), end: sent.Add(ownTime)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.running.Go(l.keep)
	return l
}

// keep renews the lease.
func (l *lease) keep() {
	for {
		var sent time.Time
		err := l.persist(func(ctx context.Context) (bool, error) {
			sent = wakeful.Now()
			err := l.calls.KeepAliveOnce(ctx, l.id)
			if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return true, l.lose(err)
			}
			return err == nil, err
		})
		if err != nil {
			return
		}
		l.extend(sent)
		if !sleep(l.ctx, renewal-wakeful.Now().Sub(sent)) {
			return
		}
	}
}

// persist calls f until it is done, but not beyond our own end, nor for longer than workTime. Then the lease is lost.
func (l *lease) persist(f func(ctx context.Context) (done bool, err error)) error {
	limit := wakeful.Now().Add(workTime)
	left := func() time.Duration {
		now := wakeful.Now()
		return min(l.ends().Sub(now), limit.Sub(now))
	}
	for last := errStoodStill; ; {
		if err := l.Err(); err != nil {
			return err
		}
		if left() <= 0 {
			return l.lose(last)
		}
		ctx, cancel := context.WithTimeout(l.ctx, min(left(), callTime))
		done, err := f(ctx)
		cancel()
		if done {
			return err
		}
		last = err
		if !sleep(l.ctx, min(pause, left())) {
			return cmp.Or(l.Err(), l.ctx.Err())
		}
	}
}

// extend moves our own end, after a renewal that was sent at some time.
func (l *lease) extend(sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.end = sent.Add(ownTime)
	}
}

// lose ends the lease, and returns why it has ended.
func (l *lease) lose(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = fmt.Errorf("store lost: %w", err)
		l.end = wakeful.Now()
		close(l.lost)
		l.cancel()
	}
	return l.err
}

// Lost is closed when the store is lost. The process must end then, because another manager may lead.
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

// Until returns until when nobody else can have the store, as of now: it is to be compared with time.Now, at once.
func (l *lease) Until() time.Time { return time.Now().Add(l.ends().Sub(wakeful.Now())) }

// close gives the lease back. If etcd doesn't hear it, the lease ends by itself.
func (l *lease) close() {
	l.cancel()
	l.running.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), callTime)
	defer cancel()
	_ = l.calls.Revoke(ctx, l.id)
}

// sleep reports whether the time has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
