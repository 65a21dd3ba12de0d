package route

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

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
	n, isPinned := c.lanesTo(addr, keys)
	if kind == DurableWrite && !isPinned {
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
	return c.attemptOn(ctx, t.lane.session, routed, addr, func(ctx context.Context, node *kv.Client) error { return op(ctx, node, t.keys) })
}

// lanesTo returns a node's lanes, and whether the first key is in one of them.
func (c *Client) lanesTo(addr string, keys []string) (n *lanes, isPinned bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lanes[addr] == nil {
		c.lanes[addr] = &lanes{pins: map[string]pin{}, durable: make(chan struct{}, parallelWrites)}
	}
	n = c.lanes[addr]
	return n, len(keys) > 0 && n.pins[keys[0]].lane != nil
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
	for {
		t, drained, err := c.tryEnter(n, kind, addr, keys)
		if drained == nil {
			return t, err
		}
		select {
		case <-drained: // within attemptLimit
		case <-ctx.Done():
			return nil, fmt.Errorf("%s has yet to answer an earlier write", addr)
		}
	}
}

// tryEnter returns a ticket, or a channel to wait for first.
func (c *Client) tryEnter(n *lanes, kind Kind, addr string, keys []string) (*ticket, <-chan struct{}, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, ErrClosed
	}
	now := time.Now()
	t := &ticket{kind: kind, keys: keys}
	if len(keys) > 0 {
		t.lane = n.pins[keys[0]].lane
	}
	if len(keys) > 1 {
		t.keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return n.pins[key].lane != t.lane })
	}
	if l := n.obstacle(kind, t.keys); l != nil {
		return nil, l.drained, nil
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
	}
	n.issue(t, now)
	return t, nil, nil
}

// leave releases a ticket, or has its lane drained if the node may yet execute one of its requests.
// Only a plain write's success rules that out, because a callback may hide a timeout.
func (c *Client) leave(ctx context.Context, n *lanes, t *ticket, err error) {
	node := t.lane.last.Load()
	isInDoubt := node != nil && (err != nil || t.kind != PlainWrite)
	c.mu.Lock()
	defer c.mu.Unlock()
	if isInDoubt && node.Abandoned() > 0 && !c.closed {
		n.abandon(t)
		if len(t.lane.abandoned) == 1 {
			c.draining.Go(func() { c.drain(context.WithoutCancel(ctx), n, t.lane) })
		}
		return
	}
	n.release(t, time.Now())
	if errors.As(err, new(*UnansweredError)) && node.Err() != nil {
		n.resetIdle()
	}
}

// drain releases a lane's abandoned tickets once the node has answered a later request. If it stays
// silent, the connection is closed, which discards what hasn't been sent.
func (c *Client) drain(ctx context.Context, n *lanes, l *lane) {
	for count := 1; count > 0; {
		node := l.last.Load()
		ctx, cancel := context.WithTimeout(ctx, attemptLimit)
		_, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
		cancel()
		if err != nil {
			_ = node.Close() // never fails
		}
		count = c.finishDrain(n, l, count, errors.Is(err, context.DeadlineExceeded))
	}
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
