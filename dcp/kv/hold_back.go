package kv

import (
	"context"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// HoldBack stops the client from pipelining behind a request that may block inside the engine, such
// as a durable write. Until that request is answered, the client sends nothing but STAT.
// firstWaiting identifies such requests: given the requests of a call, it returns the index of the
// first one that may block, or -1. It must not be nil.
//
// This works around engine 7.6, which stops reading a socket once a request is queued behind a
// blocked one. The engine then doesn't notice if the connection is reset, and executes the queued
// request later. That may undo a write that the client has since made on a new connection.
func (c *Client) HoldBack(firstWaiting func(requests []mcbp.Packet) int) {
	c.firstWaiting.Store(&firstWaiting)
}

// doInParts implements [Client.DoAll] when [Client.HoldBack] is in use. It splits the requests
// after each one that may block inside the engine, and waits for each part's replies before it
// sends the next part.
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

// beginHoldingBack sends requests as described at [Client.HoldBack]. If one of them may block
// inside the engine, sendLock stays locked until the replies have arrived, even if the caller gives
// up.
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
