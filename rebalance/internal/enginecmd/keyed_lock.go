package enginecmd

import (
	"context"
	"sync"
)

// KeyedLock is a set of mutexes, one for each pair of bucket and node. It must outlive the actor
// process that uses it, because work that a crashed process has started may still hold a mutex. The
// zero value is ready to use.
type KeyedLock struct {
	mu    sync.Mutex
	locks map[lockKey]*keyLock
}

type lockKey struct{ bucket, node string }

// keyLock is the lock for one key. It only exists while it is held or waited for.
type keyLock struct {
	held  chan struct{}
	users int
}

// Take waits until it has the lock or ctx ends. done releases the lock.
func (l *KeyedLock) Take(ctx context.Context, bucket, node string) (done func(), err error) {
	at := lockKey{bucket, node}
	l.mu.Lock()
	if l.locks == nil {
		l.locks = map[lockKey]*keyLock{}
	}
	t := l.locks[at]
	if t == nil {
		t = &keyLock{held: make(chan struct{}, 1)}
		l.locks[at] = t
	}
	t.users++
	l.mu.Unlock()
	select {
	case t.held <- struct{}{}:
		return func() { <-t.held; l.release(at, t) }, nil
	case <-ctx.Done():
		l.release(at, t)
		return nil, context.Cause(ctx)
	}
}

func (l *KeyedLock) release(at lockKey, t *keyLock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t.users--
	if t.users == 0 {
		delete(l.locks, at)
	}
}
