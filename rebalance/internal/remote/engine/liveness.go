package engine

import (
	"context"
	"sync"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// LivenessConn is an [enginecmd.LivenessConn] through a node's agent. Its methods may be called
// from any goroutine.
type LivenessConn struct {
	call         Caller
	node, bucket string

	mu   sync.Mutex
	life context.Context // the parent of all requests
	end  context.CancelCauseFunc
	// lost is closed when the latest connection to the engine breaks.
	lost <-chan struct{}
	work task.Group
}

// NewLivenessConn returns a liveness connection to a node's engine. It sends no requests before the
// first call of Connected.
func NewLivenessConn(call Caller, node, bucket string) *LivenessConn {
	l := &LivenessConn{call: call, node: node, bucket: bucket}
	l.life, l.end = context.WithCancelCause(context.Background())
	return l
}

// Connected makes the agent open a dedicated connection to the engine, unless one is already open.
// lost is closed when that connection breaks, or when the agent no longer answers.
func (l *LivenessConn) Connected(ctx context.Context) (lost <-chan struct{}, err error) {
	l.work.Check()
	l.mu.Lock()
	lost = l.lost
	l.mu.Unlock()
	select {
	case <-lost:
	default:
		if lost != nil {
			return lost, nil
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.life, func() { cancel(context.Cause(l.life)) })() //nolint:contextcheck // the request ends with either context
	var id uint64
	if err := l.call(ctx, l.node, "connect", l.bucket, Question{LimitMS: LimitOf(ctx)}, &id); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.life.Err() != nil {
		return nil, kv.ErrClosed
	}
	ended := make(chan struct{})
	l.lost = ended
	l.work.Go(func() {
		defer close(ended)
		for lost := false; !lost && l.life.Err() == nil; {
			q := Question{Connection: id, LimitMS: longPoll.Milliseconds()}
			if err := l.call(l.life, l.node, "disconnected", l.bucket, q, &lost); err != nil {
				return
			}
		}
	})
	return ended, nil
}

// Close ends all calls.
func (l *LivenessConn) Close() error {
	l.mu.Lock()
	l.end(kv.ErrClosed)
	l.mu.Unlock()
	l.work.Wait()
	return nil
}

// maxWatched is the maximum number of connections that are kept open only to detect
// when they break.
const maxWatched = 1024

// watchedConn is a connection that is kept open only to detect when it breaks.
type watchedConn struct {
	engineconn.KV
	lost <-chan struct{}
}

// connect opens a new connection, and returns its ID for [Engine.awaitDisconnect].
func (e *Engine) connect(ctx context.Context, bucket string, _ Question) (any, error) {
	conn, lost, err := e.connections.Connect(ctx, bucket)
	if err != nil {
		return nil, err
	}
	return e.watched.Put(watchedConn{conn, lost})
}

// awaitDisconnect handles a manager's long poll on a watched connection to the engine. It returns
// true once that connection has broken, or false if the poll ends first and has to be repeated.
func (e *Engine) awaitDisconnect(ctx context.Context, _ string, q Question) (any, error) {
	w, done, found := e.watched.Use(q.Connection)
	if !found {
		return true, nil
	}
	defer done()
	select {
	case <-w.lost:
		return true, nil
	case <-ctx.Done():
		return false, nil
	}
}
