package route

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// session keeps one connection to a node.
type session struct {
	*kv.Session
	isForWrites bool
	// assumesPlain means that the writes in flight may have been pipelined, because the map had no
	// minimum durability.
	assumesPlain atomic.Bool
	// outlastsMinimum means that those writes may be durable, under a minimum that has been lifted
	// since. The lane should take no more until they are answered.
	outlastsMinimum atomic.Bool
	// last is the newest connection that was used. All earlier ones are closed.
	last atomic.Pointer[kv.Client]
	// checked is the last connection over which the node has sent its map.
	checked atomic.Pointer[checkedConnection]
}

// connect returns the session's connection, and records it in last.
func (s *session) connect(ctx context.Context) (*kv.Client, error) {
	for {
		before := s.last.Load()
		node, err := s.Client(ctx)
		if err != nil || s.last.CompareAndSwap(before, node) {
			return node, err
		}
	}
}

// limit returns the context for one attempt. A write can't be repeated, and may be queued behind
// many others on a slow link, so it waits as long as the node keeps answering.
func (c *Client) limit(ctx context.Context, s *session, node *kv.Client) (context.Context, context.CancelFunc) {
	if s.isForWrites {
		return c.untilSilent(ctx, s, node)
	}
	return context.WithTimeout(ctx, attemptLimit)
}

// silenceLimit returns how long a lane may go without an answer. If its pipelined writes have
// turned out to be durable, it waits for each of them, because a reset wouldn't stop the others.
func (c *Client) silenceLimit(s *session) time.Duration {
	m, err := c.latest()
	hasMinimum := err == nil && m != nil && m.hasMinimum()
	if (hasMinimum && s.assumesPlain.Load()) || s.outlastsMinimum.Load() {
		return durableLimit
	}
	return attemptLimit
}

// noteLiftedMinimum is called before next replaces the newest map. The caller holds mu.
func (c *Client) noteLiftedMinimum(next *Map) {
	if c.newest != nil && c.newest.hasMinimum() && !next.hasMinimum() {
		for _, s := range c.sessions {
			s.outlastsMinimum.Store(s.assumesPlain.Load())
		}
	}
}

// untilSilent returns a context that times out once node has answered nothing for
// [Client.silenceLimit], counted from now at the earliest.
func (c *Client) untilSilent(ctx context.Context, s *session, node *kv.Client) (context.Context, context.CancelFunc) {
	began := time.Now()
	ctx, cancel := context.WithCancelCause(ctx)
	watch := func() error {
		for left := time.Duration(0); timing.Sleep(ctx, left); {
			if left = c.silenceLimit(s) - min(time.Since(began), time.Since(node.LastAnswer())); left <= 0 {
				break
			}
		}
		return context.DeadlineExceeded
	}
	timer := time.AfterFunc(attemptLimit, func() { cancel(task.Guard(nil, watch)) })
	return timeoutContext{ctx}, func() {
		timer.Stop()
		cancel(nil)
	}
}

// timeoutContext reports a timeout as such, although it was brought about by a cancellation.
type timeoutContext struct{ context.Context }

func (c timeoutContext) Err() error {
	err := c.Context.Err()
	if err != nil && errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// checkedConnection records which bucket a connection is bound to. The bucket can't change, because
// deleting a bucket closes its connections.
type checkedConnection struct {
	node   *kv.Client
	bucket identity
}

// session returns the session that a node's reads share.
func (c *Client) session(addr string) (*session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.shared[addr] == nil {
		c.shared[addr] = c.newSession(addr)
	}
	return c.shared[addr], nil
}

// newSession returns a session that is closed with the client. The caller holds mu.
func (c *Client) newSession(addr string) *session {
	s := &session{Session: kv.NewSession(c.Endpoint(addr), c.opts.Bucket, c.opts.Log)}
	c.sessions = append(c.sessions, s)
	return s
}
