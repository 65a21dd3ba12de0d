package route

import (
	"slices"
	"time"
)

// This file keeps a client's overlapping calls from getting each other refused.
//
// During a durable write, a node answers other connections' writes to that key with
// SYNC_WRITE_IN_PROGRESS. Batches and callbacks would see that, and retries could starve. So a call
// that may be durable claims its keys for its lane, and further calls join it there. It first lets
// the plain batches that already have those keys finish, because joining them could stall them.

// claim describes the calls that are writing a key. Single plain writes are retried, and don't
// count.
type claim struct {
	// calls are in lane, which is nil without any. One of them is or was a callback if hasCallback.
	lane        *lane
	calls       int
	hasCallback bool
	// batches are in lanes for plain batches.
	batches int
}

// placement says whether a write to a key has to wait, or else which lane it has to join, if any.
type placement struct {
	lane  *lane
	waits bool
}

// placeKey keeps writes out of a stalled lane, where they would end up in doubt. But a callback's
// lane may only be silent because it is waiting for this very write. The caller holds mu.
func (c *Client) placeKey(w *call, key string, now time.Time) placement {
	switch held := c.claims[nodeKey{w.addr, key}]; {
	case c.inDoubt[nodeKey{w.addr, key}] > 0:
		return placement{waits: true}
	case held.lane == nil:
		return placement{}
	case held.lane.load() < maxLoad && ((held.hasCallback && w.kind != PlainWrite) || !held.lane.isSilent(now, stalledAfter)):
		return placement{lane: held.lane}
	}
	return placement{waits: w.kind != PlainWrite}
}

// countClaims adds a call to the claims of its keys, or removes it with -1. The caller holds mu.
func (c *Client) countClaims(w *call, l *lane, change int) {
	if w.kind == PlainWrite {
		return
	}
	for _, key := range w.keys {
		at := nodeKey{w.addr, key}
		held := c.claims[at]
		if l.kind == plainBatch {
			held.batches += change
		} else if held.calls += change; held.calls > 0 {
			held.lane, held.hasCallback = l, held.hasCallback || w.isCallback
		} else {
			held.lane, held.hasCallback = nil, false
		}
		if l.kind == plainBatch && held.batches == 0 && held.calls > 0 {
			c.wake()
		}
		if c.claims[at] = held; held == (claim{}) {
			delete(c.claims, at)
		}
	}
}

// earlierBatches returns what a call has to wait for after claiming its keys, or nil.
func (c *Client) earlierBatches(w *call) <-chan struct{} {
	if w.kind == PlainWrite || w.kind == plainBatch {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(w.keys, func(key string) bool { return c.claims[nodeKey{w.addr, key}].batches > 0 }) {
		return c.settled
	}
	return nil
}
