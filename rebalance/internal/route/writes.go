package route

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file sends writes through the lanes that lanes.go chooses.

// attemptAs is like [Client.Attempt], over a connection for the given kind of requests. The keys
// may be in different lanes, so op gets those that it may write, which include the first.
func (c *Client) attemptAs(
	ctx context.Context, kind Kind, routed *Map, addr string, keys []string, op func(context.Context, *kv.Client, []string) error,
) (err error) {
	if kind == Read {
		return c.Attempt(ctx, routed, addr, func(ctx context.Context, node *kv.Client) error { return op(ctx, node, keys) })
	}
	kind = routed.effective(kind)
	n, hasLane := c.lanesTo(addr, keys)
	if kind == DurableWrite && !hasLane {
		if !n.admitDurable(ctx) {
			return fmt.Errorf("all %d connections to %s are busy with earlier writes", parallelWrites, addr)
		}
		defer func() { <-n.durable }()
	}
	t, err := c.enter(ctx, n, kind, addr, keys)
	if err != nil {
		return err
	}
	defer func() { c.leave(ctx, n, t, err) }()
	if c.hasLeft(routed, addr) { // or else each call in a key's queue would wait for a dead node in turn
		return errNewMap
	}
	return c.attemptOn(ctx, t.lane.session, routed, addr, func(ctx context.Context, node *kv.Client) error {
		if kind != DurableWrite && !routed.hasMinimum() {
			t.lane.assumesPlain.Store(true)
		}
		if t.lane.kind.mayWait() {
			node.HoldBack(routed.firstWaiting)
		}
		return op(ctx, node, t.keys)
	})
}

// lanesTo returns a node's lanes, and whether the first key is in one for durable writes.
func (c *Client) lanesTo(addr string, keys []string) (n *lanes, hasLane bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lanes[addr] == nil {
		c.lanes[addr] = &lanes{pins: map[string]pin{}, queues: map[string]*queue{}, durable: make(chan struct{}, parallelWrites)}
	}
	n = c.lanes[addr]
	return n, len(keys) > 0 && n.pins[keys[0]].mayWait()
}

// splitHeldUp returns the indexes of the requests in two groups. Those of the second may have to
// wait long for an earlier write to their key.
func (c *Client) splitHeldUp(m *Map, requests []mcbp.Packet) (free, heldUp []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range requests {
		addr, _ := m.Active(requests[i].VBucket)
		if n := c.lanes[addr]; n != nil && n.pins[string(requests[i].Key)].mayWait() {
			heldUp = append(heldUp, i)
		} else {
			free = append(free, i)
		}
	}
	return free, heldUp
}

// admitDurable gives up after attemptLimit, because the vbucket may have a new active by then.
func (n *lanes) admitDurable(ctx context.Context) bool {
	select {
	case n.durable <- struct{}{}:
		return true
	case <-time.After(attemptLimit):
	case <-ctx.Done():
	}
	return false
}

// enter returns a ticket, which the caller must pass to [Client.leave].
func (c *Client) enter(ctx context.Context, n *lanes, kind Kind, addr string, keys []string) (*ticket, error) {
	t, wait, err := c.tryEnter(n, kind, addr, keys, nil)
	if t != nil || err != nil {
		return t, err
	}
	errWaiting := fmt.Errorf("%s has yet to answer an earlier write", addr)
	var q *queue
	if len(keys) > 0 {
		q = c.enqueue(n, keys[0])
		defer c.dequeue(n, keys[0])
		select {
		case q.head <- struct{}{}:
			defer func() { <-q.head }()
		case <-ctx.Done():
			return nil, errWaiting
		}
		if wait == nil {
			t, wait, err = c.tryEnter(n, kind, addr, keys, q)
		}
	}
	for wait != nil {
		select {
		case <-wait: // a lane that stays silent is reset
		case <-ctx.Done():
			return nil, errWaiting
		}
		t, wait, err = c.tryEnter(n, kind, addr, keys, q)
	}
	return t, err
}

func (c *Client) enqueue(n *lanes, key string) *queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n.queues[key] == nil {
		n.queues[key] = &queue{head: make(chan struct{}, 1), released: make(chan struct{}, 1)}
	}
	n.queues[key].length++
	return n.queues[key]
}

func (c *Client) dequeue(n *lanes, key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n.queues[key].length--; n.queues[key].length == 0 {
		delete(n.queues, key)
	}
}

// tryEnter returns a ticket, or a channel to wait for first, or neither if the caller has to join
// the first key's queue. q is that queue once the caller is at its head, and otherwise nil.
func (c *Client) tryEnter(n *lanes, kind Kind, addr string, keys []string, q *queue) (*ticket, <-chan struct{}, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, ErrClosed
	}
	now := time.Now()
	t := &ticket{keys: keys}
	mustWait := func(key string) bool {
		return !n.pins[key].admits(kind) || (n.queues[key] != nil && n.queues[key] != q)
	}
	switch {
	case len(keys) == 0:
	case !mustWait(keys[0]):
		t.lane = n.pins[keys[0]].lane
	case q == nil:
		return nil, nil, nil
	default:
		return nil, q.released, nil
	}
	if len(keys) > 1 {
		t.keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return n.pins[key].lane != t.lane || mustWait(key) })
	}
	if t.lane == nil {
		t.lane = n.choose(kind, now)
	}
	if t.lane == nil {
		if l := n.evictable(kind, now); l != nil {
			l.Reset()
			return nil, l.drained, nil
		}
		if kind == DurableWrite {
			return nil, nil, fmt.Errorf("all %d connections to %s are busy with earlier writes", maxLanes, addr)
		}
		t.lane = n.shortest(kind)
	}
	if t.lane.session == nil {
		t.lane.session, t.lane.drained = c.newSession(addr), make(chan struct{})
		t.lane.isForWrites = true
	}
	n.issue(t, now)
	return t, nil, nil
}

// leave releases a ticket, or has its lane drained if the node may yet execute one of its requests.
// Only a plain write's success rules that out, because a callback may hide a timeout.
func (c *Client) leave(ctx context.Context, n *lanes, t *ticket, err error) {
	node := t.lane.last.Load()
	isInDoubt := node != nil && (err != nil || t.lane.kind.mayWait())
	var lastAnswer time.Time
	if node != nil {
		lastAnswer = node.LastAnswer()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if isInDoubt && node.Abandoned() > 0 && !c.closed {
		n.abandon(t)
		if len(t.lane.abandoned) == 1 {
			c.draining.Go(func() { c.drain(context.WithoutCancel(ctx), n, t.lane) })
		}
		return
	}
	n.release(t, lastAnswer)
	if errors.As(err, new(*UnansweredError)) && node.Err() != nil {
		n.resetIdle()
	}
}

// drain releases a lane's abandoned tickets once the node has answered a later request. If it stays
// silent, the connection is closed, which discards what hasn't been sent.
func (c *Client) drain(ctx context.Context, n *lanes, l *lane) {
	for count := 1; count > 0; {
		err := task.Guard(task.GuardLog(c.opts.Log), func() error { return c.ping(ctx, l.session) })
		if errors.As(err, new(*task.Panic)) {
			l.Reset()
		}
		count = c.finishDrain(n, l, count, errors.Is(err, context.DeadlineExceeded))
	}
}

// ping closes the connection unless the node answers a NOOP.
func (c *Client) ping(ctx context.Context, s *session) error {
	node := s.last.Load()
	ctx, cancel := c.untilSilent(ctx, s, node)
	defer cancel()
	_, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
	if err != nil {
		_ = node.Close() // never fails
	}
	return err
}

// finishDrain releases count abandoned tickets, and returns how many have been added since.
func (c *Client) finishDrain(n *lanes, l *lane, count int, wasSilent bool) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n.releaseAbandoned(l, count, time.Now())
	close(l.drained)
	l.drained = make(chan struct{})
	if wasSilent {
		n.resetIdle()
	}
	return len(l.abandoned)
}

// resetIdle closes a node's idle lanes after another has failed. Nothing else would notice that
// they are broken, and each would cost another write.
func (n *lanes) resetIdle() {
	for _, l := range slices.Concat(n.pools[:]...) {
		if l.load == 0 {
			l.Reset()
		}
	}
}
