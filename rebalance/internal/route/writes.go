package route

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
)

// This file sends writes through the lanes that lanes.go chooses.

// call is one attempt to send requests to a node.
type call struct {
	kind   Kind
	routed *Map
	addr   string
	// keys are those that it may write, and vb is the vbucket of the first request.
	keys []string
	vb   uint16
	// hidesErrors means that requests may be unanswered even if the call succeeds.
	hidesErrors bool
	// slot is [lanes.durable] while the call has an element in it.
	slot chan struct{}
}

func (w *call) releaseSlot() {
	if w.slot != nil {
		<-w.slot
		w.slot = nil
	}
}

// attempt is like [Client.Attempt], for any kind of requests. A write can't be repeated, and may be
// queued behind many others on a slow link, so it waits as long as the node keeps answering.
func (c *Client) attempt(ctx context.Context, w *call, op func(context.Context, *kv.Client) error) error {
	if w.kind == Read {
		return c.Attempt(ctx, w.routed, w.addr, op)
	}
	defer w.releaseSlot()
	l, err := c.enter(ctx, w)
	if err != nil {
		return err
	}
	var open doubt
	defer func() { c.leave(l, open) }() //nolint:contextcheck // a doubt outlasts its call
	if open.conn, _, err = c.connect(ctx, l.session, w.routed, w.addr); err != nil {
		return err
	}
	open.keys = w.keys
	ctx, cancel := untilSilent(ctx, open.conn, attemptLimit)
	defer cancel()
	if err = op(ctx, open.conn); err != nil && !errors.As(err, new(*kv.StatusError)) {
		return &UnansweredError{Err: err}
	}
	if !w.hidesErrors {
		open = doubt{}
	}
	return err
}

// enter waits for a lane, which the caller must pass to [Client.leave].
func (c *Client) enter(ctx context.Context, w *call) (*lane, error) {
	for {
		l, slots, settled := c.tryEnter(w)
		if l != nil {
			return l, nil
		}
		w.releaseSlot()
		if slots == nil {
			if err := c.await(ctx, w.routed, settled); err != nil {
				return nil, err
			}
			if ctx.Err() != nil {
				return nil, fmt.Errorf("%s has yet to answer an earlier write", w.addr)
			}
			continue
		}
		select {
		case slots <- struct{}{}:
			w.slot = slots
		case <-w.routed.replaced:
			return nil, errNewMap
		case <-ctx.Done():
			return nil, fmt.Errorf("all %d connections to %s are busy with earlier writes", parallelWrites, w.addr)
		}
	}
}

// tryEnter returns a lane, or else what to wait for: a slot, or the end of some doubts.
func (c *Client) tryEnter(w *call) (l *lane, slots, settled chan struct{}) {
	key, replica, now := "", w.routed.replica(w.vb), time.Now()
	if len(w.keys) == 1 { // a batch has checked its keys already
		key = w.keys[0]
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.isInDoubt(w.addr, key) {
		return nil, nil, c.settled
	}
	n := c.lanes[w.addr]
	if n == nil {
		n = &lanes{durable: make(chan struct{}, parallelWrites)}
		c.lanes[w.addr] = n
	}
	if l = n.writing(key, now); l == nil {
		if w.kind == DurableWrite && w.slot == nil {
			return nil, n.durable, nil
		}
		if l = n.choose(w.kind, replica, now); l == nil {
			return nil, nil, c.settled
		}
	}
	if l.session == nil {
		endpoint := c.Endpoint(w.addr)
		endpoint.SendTimeout = math.MaxInt64 // only doubtLimit may end a lane
		l.session, l.addr, l.progress = c.newSession(endpoint), w.addr, now
	}
	l.calls++
	l.key, l.replica = key, replica
	return l, nil, nil
}
