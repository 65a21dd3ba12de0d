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

// doubt is a call that has returned, although conn may still deliver its writes.
type doubt struct {
	conn *kv.Client
	keys []string
}

// isInDoubt reports whether writes to key have to wait. The caller holds mu.
func (c *Client) isInDoubt(addr, key string) bool { return c.inDoubt[nodeKey{addr, key}] > 0 }

// await returns when a waiting write should look again. Such a write gets no NOT_MY_VBUCKET, so
// only a poll can reveal that its vbucket has moved.
func (c *Client) await(ctx context.Context, routed *Map, settled <-chan struct{}) error {
	select {
	case <-routed.replaced:
		return errNewMap
	case <-c.closing:
		return ErrClosed
	case <-settled:
	case <-ctx.Done():
	case <-time.After(stalledAfter):
		c.pollSoon()
	}
	return nil
}

// leave ends a call. open has the writes that aren't known to be answered. A connection only counts
// its abandoned calls, so a callback's key may also be in doubt because of a neighbour's.
func (c *Client) leave(l *lane, open doubt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case open.conn == nil, c.closed:
	case open.conn.Abandoned() > 0:
		for _, key := range open.keys {
			c.inDoubt[nodeKey{l.addr, key}]++
		}
		if l.doubts = append(l.doubts, open); len(l.doubts) == 1 {
			c.probe(l)
		}
	case open.conn.Err() != nil:
		c.lanes[l.addr].resetIdle()
	}
	l.calls--
}

// probe sends one NOOP behind all of a lane's doubts. If they are on several connections, all but
// the last have ended. The caller holds mu.
func (c *Client) probe(l *lane) {
	count := len(l.doubts)
	conn := l.doubts[count-1].conn
	c.probing.Start(func() error {
		ctx, cancel := untilSilent(context.Background(), conn, doubtLimit)
		defer cancel()
		_, err := conn.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
		return err
	}, func(err error) {
		if err != nil && conn.Err() == nil {
			c.giveUp(l, conn, err)
		}
		c.settle(l, count, err != nil)
	})
}

// giveUp closes a connection that hasn't answered its NOOP.
func (c *Client) giveUp(l *lane, conn *kv.Client, cause error) {
	_ = conn.Close() // never fails
	writes := 0
	c.mu.Lock()
	for _, d := range l.doubts {
		writes += len(d.keys)
	}
	c.mu.Unlock()
	log := task.GuardLog(c.opts.Log)
	task.Report(log, cause)
	log.Warn("kv_connection_given_up", "node", l.addr, "bucket", c.opts.Bucket, "writes_in_doubt", writes, "err", cause)
}

// settle ends a lane's oldest doubts.
func (c *Client) settle(l *lane, count int, isBroken bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range l.doubts[:count] {
		for _, key := range d.keys {
			at := nodeKey{l.addr, key}
			if c.inDoubt[at]--; c.inDoubt[at] == 0 {
				delete(c.inDoubt, at)
			}
		}
	}
	if l.doubts = slices.Delete(l.doubts, 0, count); len(l.doubts) > 0 {
		c.probe(l)
	}
	if isBroken {
		c.lanes[l.addr].resetIdle()
	}
	close(c.settled)
	c.settled = make(chan struct{})
}
