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

// This file sends a write once key_locks.go has granted its lock. If the call returns without an
// answer, a goroutine keeps the lock until the answer arrives or the connection ends.

// doubtTimeout is how long the client keeps waiting for replies to writes whose callers have given
// up. If nothing arrives on the connection for this long, the client closes it. The value is long
// enough for any reply: by default, an engine answers even a durable write within 30 s.
const doubtTimeout = time.Minute

// errBusyKey means that a call with several keys was not sent, because another call holds one of
// those keys or waits for it.
var errBusyKey = errors.New("a key is busy")

// call is one attempt to send requests to one node. It doesn't change once it is queued.
type call struct {
	group
	// routed is the map in which the node's address, addr, was found.
	routed *Map
	addr   string
	// keys are the keys that the call may write, and therefore has to lock.
	keys []string
	// isBatch means that the requests come from [Client.Batch], which doesn't retry the writes that
	// a node rejects.
	isBatch bool
	// isNested means that the call was made from inside a [Callback]. This is only detected if the
	// callback passes on the context that it was given.
	isNested bool
	// deadline is the deadline of the caller's context, or zero if it has none.
	deadline time.Time
}

// inCallback is the key of a value that marks the contexts that callbacks get.
type inCallback struct{}

// attempt is like [Client.Attempt], but also handles writes. A write first waits until it has
// locked its keys and has been assigned a connection, and then runs op on that connection.
//
// attempt sets no fixed timeout for a write, because a write can't be retried, and on a slow link
// it may be queued behind many others. It only times out once no reply at all has arrived on the
// connection for attemptTimeout.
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
	// The node has replied, so set conn to nil, which makes endCall unlock the written keys at
	// once. A [Callback] is the exception: it can return without an error while one of its requests
	// is still unanswered, so endCall has to check its connection.
	if w.kind != Callback {
		conn = nil
	}
	return err
}

// enqueue queues a call for the lock on the document keys that it writes. Unless there is an error,
// the caller must pass the results to [Client.endCall].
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
		// Disable the send timeout. Closing a stalled connection unlocks the keys of its unanswered
		// writes. The node might still execute those writes, and overwrite newer ones.
		endpoint.SendTimeout = math.MaxInt64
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

// await waits until a [call] has locked the keys that it writes. It fails with errNewMap if a newer
// map arrives, because the vbucket may now be on another node.
//
// The returned [keyLock] replaces the given one, and must be released even if await fails.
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

// endCall releases a call's lock when the call returns. The caller passes the call's connection if
// some requests may be unanswered, and nil otherwise.
//
// If the connection does have unanswered requests, the node may still execute them, so the lock
// can't be released yet. A goroutine then releases it once they are answered, or the connection
// ends.
func (c *Client) endCall(n *nodeWrites, lock *keyLock, conn *kv.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn == nil {
		n.release(lock)
		return
	}
	// If this connection is broken, or has stopped getting replies, the idle connections to the
	// node may have the same fault. Close them now. Otherwise each of them would be used for one
	// more write, and make it fail.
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

// settle unlocks the keys that [Client.endCall] has kept locked because their writes were
// unanswered. If the wait for the replies has timed out, settle first closes the connection.
//
// The results are for the log: how many keys had unanswered writes on the connection, and whether
// settle has closed it.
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
