package route

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
)

// An engine executes a connection's requests in order, so a durable write that waits for a replica
// holds up everything behind it. Any write may be durable, because of the bucket's minimum
// durability. So reads share one connection, and each write has one to itself while it runs.
//
// The engine's unordered execution would not be enough: it stops at 32 waiting requests, and would
// reorder batches.

// Kind says which connections a request uses.
type Kind uint8

const (
	// Read is for requests that never wait for a replica, and are safe to repeat.
	Read Kind = iota
	// Write is for all other requests, unless they are known to be durable.
	Write
	// DurableWrite has a separate pool, which fills up quickly when a replica is down.
	DurableWrite
)

// poolSize is the maximum number of connections to a node for one kind of writes.
const poolSize = 16

// session keeps one connection to a node.
type session struct {
	*kv.Session
	// checked is the last connection over which the node has sent its map.
	checked atomic.Pointer[checkedConnection]
}

// checkedConnection records which bucket a connection is bound to. The bucket can't change, because
// deleting a bucket closes its connections.
type checkedConnection struct {
	node   *kv.Client
	bucket identity
}

// pool has the sessions for one kind of writes to one node.
type pool struct {
	// inUse has an element for each session that is borrowed.
	inUse chan struct{}
	// idle is guarded by the client's mutex. It is a stack, so that a single writer needs a single
	// connection.
	idle []*session
}

type poolKey struct {
	addr string
	kind Kind
}

// session returns the session that a node's reads share.
func (c *Client) session(addr string) (*session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.shared[addr] == nil {
		c.shared[addr] = c.newSession(addr)
	}
	return c.shared[addr], nil
}

// newSession returns a session that is closed with the client. The caller holds mu.
func (c *Client) newSession(addr string) *session {
	s := &session{Session: kv.NewSession(c.Endpoint(addr), c.opts.Bucket, c.opts.Log)}
	c.sessions = append(c.sessions, s)
	return s
}

func (c *Client) pool(key poolKey) *pool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pools[key] == nil {
		c.pools[key] = &pool{inUse: make(chan struct{}, poolSize)}
	}
	return c.pools[key]
}

// borrow waits for a free session of the pool for addr, which the caller must give back. It gives
// up after attemptLimit, because the vbucket may have a new active by then.
func (c *Client) borrow(ctx context.Context, p *pool, addr string) (*session, error) {
	select {
	case p.inUse <- struct{}{}:
	default:
		ctx, cancel := context.WithTimeout(ctx, attemptLimit)
		defer cancel()
		select {
		case p.inUse <- struct{}{}:
		case <-ctx.Done():
			return nil, fmt.Errorf("all %d connections to %s are busy with earlier writes", poolSize, addr)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		<-p.inUse
		return nil, ErrClosed
	}
	if len(p.idle) == 0 {
		return c.newSession(addr), nil
	}
	s := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return s, nil
}

func (c *Client) giveBack(p *pool, s *session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.idle = append(p.idle, s)
	<-p.inUse
}

// resetIdle closes the idle connections of a node's pools. Nothing else would notice that they are
// broken, and each would cost another write.
func (c *Client) resetIdle(addr string) {
	plain := c.pool(poolKey{addr, Write})
	durable := c.pool(poolKey{addr, DurableWrite})
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range slices.Concat(plain.idle, durable.idle) {
		s.Reset()
	}
}
