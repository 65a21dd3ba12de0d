package enginecmd

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

const (
	// maxBusy is the maximum number of concurrent commands on the engine.
	maxBusy = 64
	// maxIdle is the maximum number of idle connections.
	maxIdle = 256
)

// Pool has the connections for commands to one engine. Each connection runs one command at a time,
// since some take minutes.
type Pool struct {
	dial func(bucket string) (engineconn.KV, error)
	// keepFailed means that a connection stays in the pool after it has failed to connect. The next
	// command then reuses it, and so observes its backoff instead of dialling again at once.
	keepFailed bool
	slots      chan struct{}
	idle       HandleTable[idleConn]
	exclusive  KeyedLock
	// renewals counts how often all connections were replaced.
	renewals atomic.Int64
}

// idleConn is a connection that waits for the next command.
type idleConn struct {
	engineconn.KV
	bucket   string
	renewals int64
	// failed means that the last attempt to connect has failed. The connection is only kept so that
	// the next attempt observes its backoff.
	failed bool
}

// NewPool returns an empty pool. If keepFailed is set, the pool backs off after a failure to
// connect, and the backoff carries over to later commands. Otherwise each command may dial again at
// once.
func NewPool(dial func(bucket string) (engineconn.KV, error), keepFailed bool) *Pool {
	return &Pool{
		dial: dial, keepFailed: keepFailed, slots: make(chan struct{}, maxBusy),
		idle: HandleTable[idleConn]{Limit: maxIdle, Discard: func(i idleConn) { _ = i.Close() }},
	}
}

// Close closes all idle connections. The others are closed when they are returned.
func (p *Pool) Close() { p.idle.Close() }

// Do executes a command for a bucket, on connections that no other command uses meanwhile. For each
// bucket, only one exclusive command runs at a time.
func (p *Pool) Do(ctx context.Context, bucket string, exclusive bool, do func(ctx context.Context, at Engine) error) (err error) {
	if exclusive {
		done, err := p.exclusive.Take(ctx, bucket, "")
		if err != nil {
			return err
		}
		defer done()
	}
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	var used []idleConn
	defer func() {
		for _, conn := range used {
			switch {
			case ctx.Err() == nil:
			case p.keepFailed:
				conn.Reset() // the engine may still be busy with the command, which would delay the next one
			default:
				_ = conn.Close() // a pending dial to a machine that was down would also delay the next command
				continue
			}
			p.put(conn, err)
		}
	}()
	take := func(bucket string) (engineconn.KV, error) {
		conn, found := p.take(bucket, false)
		if !found {
			if conn, err = p.takeNew(bucket); err != nil {
				return nil, err
			}
		}
		used = append(used, conn)
		return conn, nil
	}
	selected, err := take(bucket)
	if err != nil {
		return err
	}
	return do(ctx, Engine{KV: selected, Server: func() (engineconn.KV, error) { return take("") }})
}

// take removes an idle connection for the bucket from the pool, and returns it. The second argument
// selects between working connections (false) and those that have failed to connect (true).
func (p *Pool) take(bucket string, failed bool) (conn idleConn, found bool) {
	renewals := p.renewals.Load()
	return p.idle.Take(func(i idleConn) bool { return i.bucket == bucket && i.renewals == renewals && i.failed == failed })
}

// takeNew returns a connection that has yet to connect. It prefers one from the pool whose last
// attempt has failed, so that its backoff applies, and otherwise creates one.
func (p *Pool) takeNew(bucket string) (idleConn, error) {
	if conn, found := p.take(bucket, true); found {
		return conn, nil
	}
	renewals := p.renewals.Load()
	server, err := p.dial(bucket)
	return idleConn{KV: server, bucket: bucket, renewals: renewals}, err
}

// put returns a connection to the pool. err is the result of its last use.
func (p *Pool) put(conn idleConn, err error) {
	var failed *kv.ConnectError
	if conn.failed = errors.As(err, &failed); conn.failed && !p.keepFailed {
		_ = conn.Close()
		return
	}
	_, _ = p.idle.Put(conn)
}

// Connect opens a connection whose only purpose is to detect a disconnect. lost is closed when the
// connection breaks.
func (p *Pool) Connect(ctx context.Context, bucket string) (conn engineconn.KV, lost <-chan struct{}, err error) {
	fresh, err := p.takeNew(bucket)
	if err != nil {
		return nil, nil, err
	}
	if lost, err = fresh.Connected(ctx); err != nil {
		p.put(fresh, err)
		return nil, nil, err
	}
	return fresh.KV, lost, nil
}
