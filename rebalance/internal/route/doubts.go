package route

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file keeps writes in order, by the rule in the package's documentation.

// doubtLimit is how long a connection with writes in doubt may be silent before it is closed. By
// default, an engine answers even a durable write within 30 s.
const doubtLimit = time.Minute

// nodeKey is a document's key on one node.
type nodeKey struct{ addr, key string }

// leave ends a call. conn is nil unless some of its requests may be unanswered.
func (c *Client) leave(w *call, l *lane, conn *kv.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.countClaims(w, l, -1)
	switch {
	case conn == nil, c.closed:
	case conn.Abandoned() > 0:
		keys := slices.DeleteFunc(w.keys, func(key string) bool { return !conn.HasAbandoned(key) })
		for _, key := range keys {
			c.inDoubt[nodeKey{l.addr, key}]++
		}
		l.doubted = conn
		if l.doubts = append(l.doubts, keys); len(l.doubts) == 1 {
			c.probe(l)
		}
	case conn.Err() != nil:
		c.lanes[l.addr].resetIdle()
	}
	l.calls--
}

// probe sends one NOOP behind all of a lane's doubts. If they are on several connections, all but
// the last have ended. The caller holds mu.
func (c *Client) probe(l *lane) {
	count, conn := len(l.doubts), l.doubted
	c.probing.Start(func() error {
		ctx, cancel := untilSilent(context.Background(), conn, doubtLimit)
		defer cancel()
		_, err := conn.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
		return err
	}, func(err error) {
		givesUp := err != nil && conn.Err() == nil
		if givesUp {
			_ = conn.Close() // never fails
		}
		if writes := c.settle(l, count, err != nil); givesUp {
			log := task.GuardLog(c.opts.Log)
			task.Report(log, err)
			log.Warn("kv_connection_given_up", "node", l.addr, "bucket", c.opts.Bucket, "writes_in_doubt", writes, "err", err)
		}
	})
}

// settle ends a lane's oldest doubts. It returns how many writes the lane had in doubt before.
func (c *Client) settle(l *lane, count int, isBroken bool) (writes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	writes = len(slices.Concat(l.doubts...))
	for _, key := range slices.Concat(l.doubts[:count]...) {
		at := nodeKey{l.addr, key}
		if c.inDoubt[at]--; c.inDoubt[at] == 0 {
			delete(c.inDoubt, at)
		}
	}
	if l.doubts = slices.Delete(l.doubts, 0, count); len(l.doubts) > 0 {
		c.probe(l)
	}
	if isBroken {
		c.lanes[l.addr].resetIdle()
	}
	c.wake()
	return writes
}

// wake makes the waiting writes look again. The caller holds mu.
func (c *Client) wake() {
	close(c.settled)
	c.settled = make(chan struct{})
}
