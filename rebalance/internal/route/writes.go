package route

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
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
	// isCallback means that requests may be unanswered even if the call succeeds.
	isCallback bool
	// parts is set instead of sending, if the keys can't share a lane. It has indexes of keys.
	parts map[placement][]int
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
	if l == nil {
		return err
	}
	var conn *kv.Client
	defer func() { c.leave(w, l, conn) }() //nolint:contextcheck // a doubt outlasts its call
	for settled := c.earlierBatches(w); settled != nil; settled = c.earlierBatches(w) {
		if err := c.await(ctx, w, nil, settled); err != nil {
			return err
		}
	}
	if conn, _, err = c.connect(ctx, l.session, w.routed, w.addr); err != nil {
		return err
	}
	if l.kind != PlainWrite && l.kind != plainBatch {
		// Abandoned durable calls wait for a dead replica one after another, for 30 s each. So
		// nothing is sent behind every second one, which still hides half of the round trips.
		conn.HoldBack(func(requests []mcbp.Packet) int {
			if slices.ContainsFunc(requests, w.routed.isDurable) && l.durableCalls.Add(1)%2 == 0 {
				return len(requests) - 1
			}
			return -1
		})
	}
	ctx, cancel := untilSilent(ctx, conn, attemptLimit)
	defer cancel()
	if err = op(ctx, conn); err != nil && !errors.As(err, new(*kv.StatusError)) {
		return &UnansweredError{Err: err}
	}
	if !w.isCallback {
		conn = nil
	}
	return err
}

// enter waits for a lane, which the caller must pass to [Client.leave], or sets w.parts.
func (c *Client) enter(ctx context.Context, w *call) (*lane, error) {
	for {
		l, slots, settled := c.tryEnter(w)
		if l != nil || w.parts != nil {
			return l, nil
		}
		w.releaseSlot()
		if err := c.await(ctx, w, slots, settled); err != nil {
			return nil, err
		}
	}
}

// await returns nil when a waiting write should look again. Such a write gets no NOT_MY_VBUCKET, so
// only a poll can reveal that its vbucket has moved. Either slots or settled is nil.
func (c *Client) await(ctx context.Context, w *call, slots chan struct{}, settled <-chan struct{}) error {
	poll, timedOut := time.After(stalledAfter), fmt.Errorf("%s has yet to answer an earlier write", w.addr)
	if slots != nil { // a poll would cost the call its place in the queue
		poll, timedOut = nil, fmt.Errorf("all %d connections to %s are busy with earlier writes", parallelWrites, w.addr)
	}
	select {
	case <-w.routed.replaced:
		return errNewMap
	case <-c.closing:
		return ErrClosed
	case <-ctx.Done():
		return timedOut
	case slots <- struct{}{}:
		w.slot = slots
	case <-settled:
	case <-poll:
		select {
		case c.hurry <- struct{}{}:
		default:
		}
	}
	return nil
}

// tryEnter returns a lane, or else what to wait for: a slot, or the end of some doubts.
func (c *Client) tryEnter(w *call) (l *lane, slots, settled chan struct{}) {
	replica, now := w.routed.replica(w.vb), time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	var placed placement
	byKey := map[string]placement{} // a key's requests stay together, even if a lane answers meanwhile
	for _, key := range w.keys {
		if p := c.placeKey(w, key, now); p != (placement{}) {
			byKey[key], placed = p, p
		}
	}
	if slices.ContainsFunc(w.keys, func(key string) bool { return byKey[key] != placed }) {
		w.parts = groupBy(w.keys, func(key string) placement { return byKey[key] })
		return nil, nil, nil
	}
	if c.closed || placed.waits {
		return nil, nil, c.settled
	}
	n := c.lanes[w.addr]
	if n == nil {
		n = &lanes{durable: make(chan struct{}, parallelWrites)}
		c.lanes[w.addr] = n
	}
	if l = placed.lane; l == nil {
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
	l.replica = replica
	c.countClaims(w, l, 1)
	return l, nil, nil
}
