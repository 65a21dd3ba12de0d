package enginecmd

import (
	"context"
	"sync"
)

// KeyedLock allows one attempt per bucket and node at a time. It outlives the process that uses it, because a crashed one may have left
// an attempt running. The zero value is ready.
type KeyedLock struct {
	mu    sync.Mutex
	turns map[place]*turn
}

type place struct{ bucket, node string }

// turn is the lock for one key. It only exists while it is held or waited for.
type turn struct {
	free  chan struct{}
	users int
}

// Take waits until it has the lock or ctx ends. done releases the lock.
func (l *KeyedLock) Take(ctx context.Context, bucket, node string) (done func(), err error) {
	at := place{bucket, node}
	l.mu.Lock()
	if l.turns == nil {
		l.turns = map[place]*turn{}
	}
	t := l.turns[at]
	if t == nil {
		t = &turn{free: make(chan struct{}, 1)}
		t.free <- struct{}{}
		l.turns[at] = t
	}
	t.users++
	l.mu.Unlock()
	select {
	case <-t.free:
		return func() { t.free <- struct{}{}; l.leave(at, t) }, nil
	case <-ctx.Done():
		l.leave(at, t)
		return nil, context.Cause(ctx)
	}
}

func (l *KeyedLock) leave(at place, t *turn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.users--; t.users == 0 {
		delete(l.turns, at)
	}
}
