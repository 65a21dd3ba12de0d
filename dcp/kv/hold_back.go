package kv

import (
	"context"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// HoldBack makes the client send nothing but STAT after a request that may wait inside the engine,
// such as a durable write, until that request is answered. firstWaiting must not be nil, and
// returns the index of the first such request of a call, or -1. Since 1.0.
//
// Engine 7.6 stops reading a socket once a request is queued behind one that waits. So it misses a
// reset, and executes the queued request later, which may undo a write on a newer connection.
func (c *Client) HoldBack(firstWaiting func(requests []mcbp.Packet) int) {
	c.firstWaiting.Store(&firstWaiting)
}

// doInParts is [Client.DoAll] in parts, each of which ends at a request that may wait.
func (c *Client) doInParts(ctx context.Context, requests []mcbp.Packet, firstWaiting func([]mcbp.Packet) int) ([]mcbp.Frame, error) {
	answers := make([]mcbp.Frame, 0, len(requests))
	for size := 0; len(answers) < len(requests); {
		part := requests[len(answers):]
		waiting := firstWaiting(part)
		if waiting >= 0 {
			part = part[:waiting+1]
		}
		call, err := c.beginHoldingBack(ctx, part, waiting >= 0)
		if err != nil {
			return nil, err
		}
		received, err := c.collect(ctx, call)
		if err != nil {
			return nil, err
		}
		for _, answer := range received {
			size += len(answer)
		}
		if size > maxBacklog {
			return nil, ErrBacklog
		}
		answers = append(answers, received...)
	}
	return answers, nil
}

// beginHoldingBack takes the send lock, and sends the requests. A call that may wait inside the
// engine keeps the lock until it is answered, even if its caller abandons it.
func (c *Client) beginHoldingBack(ctx context.Context, requests []mcbp.Packet, mayWait bool) (begun *call, err error) {
	select {
	case c.sendLock <- struct{}{}:
	case <-c.done:
		return nil, c.Err()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if mayWait && begun != nil && begun.open > 0 {
			begun.holdsSendLock = true
		} else {
			<-c.sendLock
		}
	}()
	return c.begin(ctx, requests, false)
}
