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

// session keeps one connection to a node, and replaces it when it has ended.
type session struct {
	*kv.Session
	// checked records the last connection that [Client.checkBucket] has examined, and the bucket
	// that it is bound to. It is nil before the first check. The session may have lost that
	// connection since, so make sure that it is still open or current before you rely on the
	// record.
	checked atomic.Pointer[checkedConnection]
	// wasClosed means that [Client.checkAdmission] has failed for the node the last time.
	wasClosed atomic.Bool
}

// untilSilent returns a context that times out once conn has received no answer for the given
// timeout. Any silence before the call of untilSilent doesn't count.
func untilSilent(ctx context.Context, conn *kv.Client, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	watch := func() error {
		for left := time.Duration(0); timing.Sleep(ctx, left); {
			if left = timeout - time.Since(conn.LastAnswer()); left <= 0 {
				break
			}
		}
		return context.DeadlineExceeded
	}
	timer := time.AfterFunc(timeout, func() { cancel(task.Guard(nil, watch)) })
	return timeoutContext{ctx}, func() {
		timer.Stop()
		cancel(nil)
	}
}

// timeoutContext is a context whose Err is DeadlineExceeded if it was cancelled with that cause.
// Callers then see a timeout, and not a cancellation.
type timeoutContext struct{ context.Context }

func (c timeoutContext) Err() error {
	err := c.Context.Err()
	if err != nil && errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// checkedConnection records which bucket a connection is bound to. The record stays true for as
// long as the connection is open: the bucket can't be replaced by another of the same name, because
// the engine closes a bucket's connections when it deletes that bucket.
type checkedConnection struct {
	conn   *kv.Client
	bucket identity
	// roundTrip is how long the node took to send its map on this connection.
	roundTrip time.Duration
}

// session returns the session that all reads from the node at addr share.
func (c *Client) session(addr string) (*session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.shared[addr] == nil {
		c.shared[addr] = c.newSession(c.Endpoint(addr))
	}
	return c.shared[addr], nil
}

// newSession returns a session that [Client.Close] will close. The caller must hold mu.
func (c *Client) newSession(endpoint kv.Endpoint) *session {
	s := &session{Session: kv.NewSession(endpoint, c.opts.Bucket, c.opts.Log)}
	c.sessions = append(c.sessions, s)
	return s
}

// closeIdleLanes closes the write connections that have been idle for idleTimeout. It keeps one
// connection for each [Kind] of write, so that an occasional write needs no login.
func (c *Client) closeIdleLanes() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		n.closeIdle(idleTimeout, 1)
	}
}
