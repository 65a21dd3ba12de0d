package engine

import (
	"context"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
)

// Line is a [enginecmd.Line] through a node's agent. Its methods may be called from any goroutine.
type Line struct {
	call         Caller
	node, bucket string

	mu   sync.Mutex
	life context.Context //nolint:containedctx // of all requests
	end  context.CancelCauseFunc
	// lost is closed when the latest connection to the engine breaks.
	lost <-chan struct{}
	work sync.WaitGroup
}

// NewLine returns a line. It sends no requests before the first call of Connected.
func NewLine(call Caller, node, bucket string) *Line {
	l := &Line{call: call, node: node, bucket: bucket}
	l.life, l.end = context.WithCancelCause(context.Background())
	return l
}

// Connected makes the agent open a dedicated connection to the engine, unless there is one. lost is closed when it breaks, or when the
// agent no longer answers.
func (l *Line) Connected(ctx context.Context) (lost <-chan struct{}, err error) {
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
	defer context.AfterFunc(l.life, func() { cancel(context.Cause(l.life)) })() //nolint:contextcheck // it ends with whichever is first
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
			q := Question{Connection: id, LimitMS: listenTime.Milliseconds()}
			if err := l.call(l.life, l.node, "disconnected", l.bucket, q, &lost); err != nil {
				return
			}
		}
	})
	return ended, nil
}

// Close ends all calls.
func (l *Line) Close() error {
	l.mu.Lock()
	l.end(kv.ErrClosed)
	l.mu.Unlock()
	l.work.Wait()
	return nil
}

// LimitOf returns the agent's timeout for a request in milliseconds. It is a little shorter than the caller's, so that the agent's error
// arrives in time.
func LimitOf(ctx context.Context) int64 {
	at, limited := ctx.Deadline()
	if !limited {
		return 0
	}
	left := time.Until(at)
	return max(1, (left - min(left/10, answerTime)).Milliseconds())
}

// answerTime is the maximum time reserved for the agent's answer to reach the manager.
const answerTime = 500 * time.Millisecond
