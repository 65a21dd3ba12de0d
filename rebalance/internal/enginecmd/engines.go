package enginecmd

import (
	"context"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// Engines executes commands on the engines that this process connects to directly.
type Engines struct {
	dial engineconn.Dial
	// addr returns the address of a node.
	addr func(node string) string

	mu     sync.Mutex
	closed bool
	pools  map[string]addressed
}

type addressed struct {
	*Pool
	addr string
}

// NewEngines returns Engines without connections.
func NewEngines(dial engineconn.Dial, addr func(node string) string) *Engines {
	return &Engines{dial: dial, addr: addr, pools: map[string]addressed{}}
}

// Send implements [Send].
func (e *Engines) Send(ctx context.Context, node, bucket string, o Order) error {
	pool, err := e.pool(node)
	if err != nil {
		return err
	}
	return pool.Do(ctx, bucket, o.Exclusive, o.Do)
}

func (e *Engines) pool(node string) (*Pool, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return nil, kv.ErrClosed
	}
	target, addr := e.pools[node], e.addr(node)
	if target.Pool == nil || target.addr != addr {
		e.forget(node)
		target = addressed{NewPool(func(bucket string) (engineconn.KV, error) { return e.dial(node, bucket) }, false), addr}
		e.pools[node] = target
	}
	return target.Pool, nil
}

// Forget closes the connections to a former member.
func (e *Engines) Forget(node string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.forget(node)
}

func (e *Engines) forget(node string) {
	if target, known := e.pools[node]; known {
		target.Close()
		delete(e.pools, node)
	}
}

// Close closes all connections.
func (e *Engines) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for node := range e.pools {
		e.forget(node)
	}
}

// LivenessConn is an otherwise idle connection that shows whether an engine is up: it breaks when
// the engine exits.
type LivenessConn interface {
	// Connected connects if necessary. lost is closed when the connection breaks.
	Connected(ctx context.Context) (lost <-chan struct{}, err error)
	Close() error
}

// DialLiveness returns a liveness connection to a node. It connects on first use.
func (e *Engines) DialLiveness(node, bucket string) (LivenessConn, error) {
	conn, err := e.dial(node, bucket)
	return &livenessConn{KV: conn, engines: e, node: node}, err
}

// livenessConn implements [LivenessConn]. When it breaks, it has the pooled connections to the same
// engine replaced too. Otherwise they could keep returning cached facts about an engine whose
// machine has vanished without closing its sockets.
type livenessConn struct {
	engineconn.KV
	engines *Engines
	node    string
	lost    <-chan struct{}
}

func (l *livenessConn) Connected(ctx context.Context) (lost <-chan struct{}, err error) {
	lost, err = l.KV.Connected(ctx)
	if l.lost != nil && lost != l.lost {
		if pool, closed := l.engines.pool(l.node); closed == nil {
			pool.renewals.Add(1)
		}
	}
	l.lost = lost
	return lost, err
}
