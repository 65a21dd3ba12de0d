package route

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
)

// session keeps one connection to a node.
type session struct {
	*kv.Session
	// last is the newest connection that was used. All earlier ones are closed.
	last atomic.Pointer[kv.Client]
	// checked is the last connection over which the node has sent its map.
	checked atomic.Pointer[checkedConnection]
}

// connect returns the session's connection, and records it in last.
func (s *session) connect(ctx context.Context) (*kv.Client, error) {
	for {
		before := s.last.Load()
		node, err := s.Client(ctx)
		if err != nil || s.last.CompareAndSwap(before, node) {
			return node, err
		}
	}
}

// checkedConnection records which bucket a connection is bound to. The bucket can't change, because
// deleting a bucket closes its connections.
type checkedConnection struct {
	node   *kv.Client
	bucket identity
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
