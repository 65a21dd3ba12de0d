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

// This file sends writes when key_locks.go admits them, and watches those that return unanswered.

// doubtTimeout is how long a connection with writes in doubt may be silent before it is closed. By
// default, an engine answers even a durable write within 30 s.
const doubtTimeout = time.Minute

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
	isBatch  bool
	isNested bool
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
	n, lock, err := c.enqueue(w)
	if err != nil {
		return err
	}
	var conn *kv.Client
	defer func() { c.endCall(n, lock, conn) }()
	if lock, err = c.await(ctx, w, n, lock); err != nil {
		return err
	}
	if conn, _, err = c.connect(ctx, lock.lane.session, w.routed, w.addr); err != nil {
		return err
	}
	if w.kind == Callback {
		conn.HoldBack(w.routed.firstDurable)
		ctx = context.WithValue(ctx, inCallback{}, true)
	}
	ctx, cancel := untilSilent(ctx, conn, attemptTimeout)
	defer cancel()
	if err = op(ctx, conn); err != nil && !errors.As(err, new(*kv.StatusError)) {
		return &UnansweredError{Err: err}
	}
	if w.kind != Callback {
		conn = nil
	}
	return err
}

// enter returns what the caller must pass to [Client.endCall].
func (c *Client) enqueue(w *call) (*nodeWrites, *keyLock, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, ErrClosed
	}
	n := c.nodes[w.addr]
	if n == nil {
		n = &nodeWrites{keys: map[string][]*keyLock{}, waiting: map[group][]*keyLock{}}
		endpoint := c.Endpoint(w.addr)
		endpoint.SendTimeout = math.MaxInt64 // only doubtTimeout may end a lane
		for kind, count := range maxLanes {
			for i := range count {
				n.lanes[kind] = append(n.lanes[kind], &lane{session: c.newSession(endpoint), stallTimeout: baseStallTimeout << min(i, 5)})
			}
		}
		c.nodes[w.addr] = n
	}
	if lock := n.enqueue(w); lock != nil {
		return n, lock, nil
	}
	return nil, nil, errBusyKey
}

// await returns the turn of w, which is admitted unless there is an error. Until then w gets no
// NOT_MY_VBUCKET, so only a poll can reveal that its vbucket has moved.
func (c *Client) await(ctx context.Context, w *call, n *nodeWrites, lock *keyLock) (*keyLock, error) {
	select {
	case <-lock.granted:
		return lock, nil
	default:
	}
	for interval := baseStallTimeout; ; interval *= 2 {
		select {
		case <-lock.granted:
			return lock, nil
		case <-w.routed.replaced:
			return lock, errNewMap
		case <-c.closing:
			return lock, ErrClosed
		case <-ctx.Done():
			return lock, fmt.Errorf("%s has yet to answer an earlier write", w.addr)
		case <-time.After(interval):
			c.mu.Lock()
			lock = n.overtake(w, lock)
			c.mu.Unlock()
		}
	}
}

// leave ends a call. conn is nil unless some of its requests may be unanswered. If there are such
// requests on conn, the call stays in its turn until they are settled.
func (c *Client) endCall(n *nodeWrites, lock *keyLock, conn *kv.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn == nil {
		n.release(lock)
		return
	}
	// If this connection is broken, the idle ones may be too, and each would cost another write.
	if conn.Err() != nil {
		n.closeIdle(0, 0)
	} else if lock.lane.isSilent(attemptTimeout) {
		n.closeIdle(attemptTimeout, 0)
	}
	if isInDoubt := conn.Abandoned() > 0 && !c.closed; !isInDoubt {
		n.release(lock)
		return
	}
	lock.callsInDoubt++
	lock.lane.keysInDoubt += len(lock.keys)
	settled := conn.Settled()
	c.doubtWatchers.Start(func() error {
		ctx, cancel := untilSilent(context.Background(), conn, doubtTimeout)
		defer cancel()
		select {
		case <-settled:
		case <-ctx.Done():
		}
		return ctx.Err()
	}, func(err error) {
		if writes, givesUp := c.settle(n, lock, conn, err != nil); givesUp {
			log := task.GuardLog(c.opts.Log)
			log.Warn("kv_connection_given_up", "node", lock.addr, "bucket", c.opts.Bucket, "writes_in_doubt", writes, "err", err)
		}
	})
}

// settle ends a call's doubt. It returns how many writes the lane had in doubt before.
func (c *Client) settle(n *nodeWrites, lock *keyLock, conn *kv.Client, isSilent bool) (writes int, givesUp bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	writes, givesUp = lock.lane.keysInDoubt, isSilent && conn.Err() == nil
	if givesUp {
		_ = conn.Close() // never fails
	}
	if conn.Err() != nil {
		n.closeIdle(0, 0)
	}
	lock.callsInDoubt--
	lock.lane.keysInDoubt -= len(lock.keys)
	n.release(lock)
	return writes, givesUp
}
