package enginecmd

import (
	"errors"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
)

// ErrBusy means that a [HandleTable] is full.
var ErrBusy = errors.New("the agent has too many connections to its engine")

// idleTime is how long a [HandleTable] keeps an unused entry.
const idleTime = 30 * time.Second

// HandleTable holds resources that a manager may use again in its next request. Unused ones are discarded after a while, since managers can
// disappear without releasing them.
type HandleTable[T any] struct {
	// Most is the maximum number of entries.
	Limit   int
	Discard func(T)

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

// Put stores a resource and returns its ID for [HandleTable.Use]. If that fails, the resource is discarded.
func (s *HandleTable[T]) Put(is T) (id uint64, err error) {
	s.mu.Lock()
	switch {
	case s.closed:
		err = kv.ErrClosed
	case len(s.entries) >= s.Limit:
		err = ErrBusy
	default:
		if s.entries == nil {
			s.entries = map[uint64]*tableEntry[T]{}
		}
		s.last++
		id = s.last
		s.entries[id] = &tableEntry[T]{value: is, idle: time.AfterFunc(idleTime, func() { s.expire(id) })}
	}
	s.mu.Unlock()
	if err != nil {
		s.Discard(is)
	}
	return id, err
}

// Use keeps an entry from being discarded until done is called.
func (s *HandleTable[T]) Use(id uint64) (is T, done func(), found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.entries[id]
	if t == nil {
		return is, nil, false
	}
	t.users++
	return t.value, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if t.users--; t.users == 0 && s.entries[id] != nil {
			t.idle.Reset(idleTime)
		}
	}, true
}

// Take removes and returns an unused entry for which fits is true, if there is one.
func (s *HandleTable[T]) Take(fits func(T) bool) (is T, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, t := range s.entries {
		if t.users == 0 && fits(t.value) {
			t.idle.Stop()
			delete(s.entries, id)
			return t.value, true
		}
	}
	return is, false
}

// expire discards an entry unless it is in use.
func (s *HandleTable[T]) expire(id uint64) {
	s.mu.Lock()
	t := s.entries[id]
	unused := t != nil && t.users == 0
	if unused {
		delete(s.entries, id)
	}
	s.mu.Unlock()
	if unused {
		s.Discard(t.value)
	}
}

// Drop discards an entry that only the caller is using.
func (s *HandleTable[T]) Drop(id uint64) {
	s.mu.Lock()
	t := s.entries[id]
	delete(s.entries, id)
	s.mu.Unlock()
	if t != nil {
		t.idle.Stop()
		s.Discard(t.value)
	}
}

// Close discards all entries. None may be in use.
func (s *HandleTable[T]) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for {
		is, found := s.Take(func(T) bool { return true })
		if !found {
			return
		}
		s.Discard(is)
	}
}
