package route

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
)

// This file sends writes when turns.go admits them, and watches those that return unanswered.

// doubtLimit is how long a connection with writes in doubt may be silent before it is closed. By
// default, an engine answers even a durable write within 30 s.
const doubtLimit = time.Minute

// errBusyKey means that nothing was sent, because a call with several keys has to wait for some.
var errBusyKey = errors.New("a key is busy")

// call is one attempt to send requests to a node.
type call struct {
	group
	routed *Map
	addr   string
	// keys are those that it may write.
	keys []string
	// isNested means that a callback has made the call.
	isBatch, isNested bool
	// deadline is that of the caller's context, or zero.
	deadline time.Time
}

// inCallback is a key in the contexts that callbacks get.
type inCallback struct{}

// attempt is like [Client.Attempt], for any kind of requests. A write can't be repeated, and may be
// queued behind many others on a slow link, so it waits as long as the node keeps answering.
func (c *Client) attempt(ctx context.Context, w *call, op func(context.Context, *kv.Client) error) error {
	if w.kind == Read {
		return c.Attempt(ctx, w.routed, w.addr, op)
	}
	w.isNested = ctx.Value(inCallback{}) != nil
	w.deadline, _ = ctx.Deadline()
	n, t, err := c.enter(w)
	if err != nil {
		return err
	}
	var conn *kv.Client
	defer func() { c.leave(n, t, conn) }()
	if t, err = c.await(ctx, w, n, t); err != nil {
		return err
	}
	if conn, _, err = c.connect(ctx, t.lane.session, w.routed, w.addr); err != nil {
		return err
	}
	if w.kind == Write {
		conn.HoldBack(w.routed.firstDurable)
		ctx = context.WithValue(ctx, inCallback{}, true)
	}
	ctx, cancel := untilSilent(ctx, conn, attemptLimit)
	defer cancel()
	if err = op(ctx, conn); err != nil && !errors.As(err, new(*kv.StatusError)) {
		return &UnansweredError{Err: err}
	}
	if w.kind != Write {
		conn = nil
	}
	return err
}

// enter returns what the caller must pass to [Client.leave].
func (c *Client) enter(w *call) (*node, *turn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, ErrClosed
	}
	n := c.nodes[w.addr]
	if n == nil {
		n = &node{keys: map[string][]*turn{}, waiting: map[group][]*turn{}}
		endpoint := c.Endpoint(w.addr)
		endpoint.SendTimeout = math.MaxInt64 // only doubtLimit may end a lane
		for kind, count := range maxLanes {
			for i := range count {
				n.lanes[kind] = append(n.lanes[kind], &lane{session: c.newSession(endpoint), stallsAfter: stalledAfter << min(i, 5)})
			}
		}
		c.nodes[w.addr] = n
	}
	if t := n.enter(w); t != nil {
		return n, t, nil
	}
	return nil, nil, errBusyKey
}

// await returns the turn of w, which is admitted unless there is an error. Until then w gets no
// NOT_MY_VBUCKET, so only a poll can reveal that its vbucket has moved.
func (c *Client) await(ctx context.Context, w *call, n *node, t *turn) (*turn, error) {
	select {
	case <-t.admitted:
		return t, nil
	default:
	}
	for patience := stalledAfter; ; patience *= 2 {
		select {
		case <-t.admitted:
			return t, nil
		case <-w.routed.replaced:
			return t, errNewMap
		case <-c.closing:
			return t, ErrClosed
		case <-ctx.Done():
			return t, fmt.Errorf("%s has yet to answer an earlier write", w.addr)
		case <-time.After(patience):
			c.mu.Lock()
			t = n.overtake(w, t)
			c.mu.Unlock()
		}
	}
}

// leave ends a call. conn is nil unless some of its requests may be unanswered. If there are such
// requests on conn, the call stays in its turn until they are settled.
func (c *Client) leave(n *node, t *turn, conn *kv.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch { // idle lanes may be broken too, and each would cost another write
	case conn == nil:
	case conn.Err() != nil:
		n.closeIdle(0, 0)
	case t.lane.isSilent(attemptLimit):
		n.closeIdle(attemptLimit, 0)
	}
	if conn == nil || conn.Abandoned() == 0 || c.closed {
		n.leave(t)
		return
	}
	t.doubts, t.lane.doubts = t.doubts+1, t.lane.doubts+len(t.keys)
	settled := conn.Settled()
	c.doubts.Start(func() error {
		ctx, cancel := untilSilent(context.Background(), conn, doubtLimit)
		defer cancel()
		select {
		case <-settled:
		case <-ctx.Done():
		}
		return ctx.Err()
	}, func(err error) {
		if writes, givesUp := c.settle(n, t, conn, err != nil); givesUp {
			log := task.GuardLog(c.opts.Log)
			log.Warn("kv_connection_given_up", "node", t.addr, "bucket", c.opts.Bucket, "writes_in_doubt", writes, "err", err)
		}
	})
}

// settle ends a call's doubt. It returns how many writes the lane had in doubt before.
func (c *Client) settle(n *node, t *turn, conn *kv.Client, isSilent bool) (writes int, givesUp bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if writes, givesUp = t.lane.doubts, isSilent && conn.Err() == nil; givesUp {
		_ = conn.Close() // never fails
	}
	if conn.Err() != nil {
		n.closeIdle(0, 0)
	}
	t.doubts, t.lane.doubts = t.doubts-1, t.lane.doubts-len(t.keys)
	n.leave(t)
	return writes, givesUp
}
