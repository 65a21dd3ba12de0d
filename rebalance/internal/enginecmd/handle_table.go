package enginecmd

import (
	"errors"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
)

// ErrBusy means that a [HandleTable] is full.
var ErrBusy = errors.New("the agent has too many connections to its engine")

// idleTime is how long a [HandleTable] keeps an unused entry.
const idleTime = 30 * time.Second

// HandleTable holds resources that a manager may use again in its next request. Unused ones are
// discarded after a while, since managers can disappear without releasing them.
type HandleTable[T any] struct {
	// Limit is the maximum number of entries.
	Limit   int
	Discard func(T)

	// expiring runs the goroutines that discard unused entries. If Discard panics in one of them,
	// the next call of Put panics in turn.
	expiring task.Group

	mu      sync.Mutex
	closed  bool
	last    uint64
	entries map[uint64]*tableEntry[T]
}

type tableEntry[T any] struct {
	value T
	users int
	idle  *time.Timer
}

// Put stores a resource and returns its ID for [HandleTable.Use]. If that fails, the resource is
// discarded.
func (ht *HandleTable[T]) Put(value T) (id uint64, err error) {
	ht.expiring.Check()
	ht.mu.Lock()
	switch {
	case ht.closed:
		err = kv.ErrClosed
	case len(ht.entries) >= ht.Limit:
		err = ErrBusy
	default:
		if ht.entries == nil {
			ht.entries = map[uint64]*tableEntry[T]{}
		}
		ht.last++
		id = ht.last
		idle := time.AfterFunc(idleTime, func() { ht.expiring.Go(func() { ht.expire(id) }) })
		ht.entries[id] = &tableEntry[T]{value: value, idle: idle}
	}
	ht.mu.Unlock()
	if err != nil {
		ht.Discard(value)
	}
	return id, err
}

// Use keeps an entry from being discarded until done is called.
func (ht *HandleTable[T]) Use(id uint64) (value T, done func(), found bool) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	t := ht.entries[id]
	if t == nil {
		return value, nil, false
	}
	t.users++
	return t.value, func() {
		ht.mu.Lock()
		defer ht.mu.Unlock()
		t.users--
		if t.users == 0 && ht.entries[id] != nil {
			t.idle.Reset(idleTime)
		}
	}, true
}

// Take removes and returns an unused entry for which fits is true, if there is one.
func (ht *HandleTable[T]) Take(fits func(T) bool) (value T, found bool) {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	for id, t := range ht.entries {
		if t.users == 0 && fits(t.value) {
			t.idle.Stop()
			delete(ht.entries, id)
			return t.value, true
		}
	}
	return value, false
}

// expire discards an entry unless it is in use.
func (ht *HandleTable[T]) expire(id uint64) {
	ht.mu.Lock()
	t := ht.entries[id]
	unused := t != nil && t.users == 0
	if unused {
		delete(ht.entries, id)
	}
	ht.mu.Unlock()
	if unused {
		ht.Discard(t.value)
	}
}

// Drop discards an entry that only the caller is using.
func (ht *HandleTable[T]) Drop(id uint64) {
	ht.mu.Lock()
	t := ht.entries[id]
	delete(ht.entries, id)
	ht.mu.Unlock()
	if t != nil {
		t.idle.Stop()
		ht.Discard(t.value)
	}
}

// Close discards all entries. None may be in use.
func (ht *HandleTable[T]) Close() {
	ht.mu.Lock()
	ht.closed = true
	ht.mu.Unlock()
	for {
		value, found := ht.Take(func(T) bool { return true })
		if !found {
			return
		}
		ht.Discard(value)
	}
}
