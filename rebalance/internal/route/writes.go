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

// doubtTimeout is how long a connection with writes in doubt may be silent before the client closes
// it. That is long enough for any answer: by default, an engine answers even a durable write within
// 30 s.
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
	// isBatch means that the call is part of a [Client.Batch]. Unlike a single write, such a call
	// isn't retried if the node refuses a write.
	isBatch bool
	// isNested means that a callback has made the call, with the context that it was given.
	isNested bool
	// deadline is the deadline of the caller's context, or zero if it has none.
	deadline time.Time
}

// inCallback is the key of a value that marks the contexts that callbacks get.
type inCallback struct{}

// attempt is like [Client.Attempt], but for any kind of call. For a write, it first waits for the
// lock on the keys, and then runs op on the lock's lane.
//
// A write has no fixed timeout here, because it can't be repeated, and on a slow link it may be
// queued behind many others. It only times out when the node has answered nothing on its connection
// for attemptTimeout.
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
	// The write was answered, so endCall can release the lock at once, which a nil conn tells it to
	// do. A callback, however, may have stopped waiting for a request without reporting an error.
	// So for a callback, endCall gets the connection, and checks it for unanswered requests.
	if w.kind != Callback {
		conn = nil
	}
	return err
}

// enqueue requests the lock for w's keys, and creates the node's lanes on first use. Unless there
// is an error, the caller must pass the results to [Client.endCall].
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
		// Disable the timeout after which package kv closes a connection whose socket accepts no
		// more data. Closing a lane's connection releases the locks on its keys, even if the node
		// may still execute the writes to them. So a connection with unanswered writes may only be
		// closed once doubtTimeout has expired.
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

// await waits until w's lock is granted. While it waits, w may move to another lock. So await
// returns the current lock, even with an error, and that is the one to release.
//
// It also returns when a newer map arrives. An unsent call can't get NOT_MY_VBUCKET, so nothing
// else would reveal that its vbucket has moved.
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

// endCall is called when a call returns, and arranges for its lock to be released. The argument
// conn is the call's connection if some of the call's requests may be unanswered, and nil
// otherwise.
//
// Normally the lock is released at once. But if conn does have unanswered requests, the node may
// still execute them. A goroutine then keeps the lock until they are answered, or the connection
// ends.
func (c *Client) endCall(n *nodeWrites, lock *keyLock, conn *kv.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn == nil {
		n.release(lock)
		return
	}
	// If this connection is broken or silent, the idle connections to the node may have the same
	// fault. Close them now, or each of them would make one more write fail.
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

// settle releases the lock of a call that had returned with unanswered writes, once the wait for
// the answers is over.
//
// The argument isSilent means that the wait has ended because the connection was silent for
// doubtTimeout. settle then closes the connection if it is still open, and reports that in the
// result givesUp. The result writes is the number of keys that had unanswered writes on the lane
// when settle was called.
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
