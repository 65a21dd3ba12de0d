package store

import (
	"bytes"
	"container/list"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/shearpin/shearpin/actors/task"
)

// Memory is a [Store] that loses everything when the process ends. Create it with [NewMemory].
type Memory struct {
	mu       sync.Mutex
	revision uint64
	entries  map[string]Entry
	watches  map[*watch]struct{}
	closed   chan struct{}
	running  task.Group
}

var _ Store = (*Memory)(nil)

// NewMemory returns an empty store. [Memory.Close] ends the goroutines of its watches.
func NewMemory() *Memory {
	return &Memory{
		entries: map[string]Entry{},
		watches: map[*watch]struct{}{},
		closed:  make(chan struct{}),
	}
}

// Get implements [Store].
func (m *Memory) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUsable(ctx); err != nil {
		return nil, 0, err
	}
	entry, ok := m.entries[key]
	if !ok {
		return nil, 0, ErrNotFound
	}
	return bytes.Clone(entry.Value), entry.Revision, nil
}

// CompareAndSet implements [Store].
func (m *Memory) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.expect(ctx, key, expected); err != nil {
		return 0, err
	}
	m.apply(Change{Key: key, Value: append([]byte{}, value...), Revision: m.revision + 1})
	return m.revision, nil
}

// Delete implements [Store].
func (m *Memory) Delete(ctx context.Context, key string, expected uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.expect(ctx, key, expected); err != nil {
		return err
	}
	if expected == 0 {
		return ErrNotFound
	}
	m.apply(Change{Key: key, Revision: m.revision + 1})
	return nil
}

// List implements [Store].
func (m *Memory) List(ctx context.Context, prefix string) ([]Entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUsable(ctx); err != nil {
		return nil, err
	}
	var found []Entry
	for key, entry := range m.entries {
		if strings.HasPrefix(key, prefix) {
			entry.Value = bytes.Clone(entry.Value)
			found = append(found, entry)
		}
	}
	slices.SortFunc(found, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })
	return found, nil
}

// Watch implements [Store].
func (m *Memory) Watch(ctx context.Context, prefix string) (<-chan Change, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUsable(ctx); err != nil {
		return nil, err
	}
	w := newWatch(prefix)
	m.watches[w] = struct{}{}
	m.running.Go(func() {
		w.deliver(ctx, m.closed)
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.watches, w)
	})
	return w.out, nil
}

// Close implements [Store]. It returns when the goroutines of all watches have ended.
func (m *Memory) Close() error {
	m.mu.Lock()
	select {
	case <-m.closed:
	default:
		close(m.closed)
	}
	m.mu.Unlock()
	m.running.Wait()
	return nil
}

// checkUsable returns an error if the store is closed or ctx has ended. The caller holds the lock.
func (m *Memory) checkUsable(ctx context.Context) error {
	select {
	case <-m.closed:
		return ErrClosed
	default:
		return ctx.Err()
	}
}

// expect returns an error unless key has the expected revision. The caller holds the lock.
func (m *Memory) expect(ctx context.Context, key string, expected uint64) error {
	if err := m.checkUsable(ctx); err != nil {
		return err
	}
	if found := m.entries[key].Revision; found != expected {
		return &ConflictError{Key: key, Expected: expected, Found: found}
	}
	return nil
}

// apply does a write and passes it to all matching watches. The caller holds the lock, so that they
// all see the same order. The value must not be modified afterwards.
func (m *Memory) apply(change Change) {
	m.revision = change.Revision
	if change.Value == nil {
		delete(m.entries, change.Key)
	} else {
		m.entries[change.Key] = Entry(change)
	}
	for w := range m.watches {
		if strings.HasPrefix(change.Key, w.prefix) {
			change := change
			change.Value = bytes.Clone(change.Value)
			w.add(change)
		}
	}
}

// watch holds the changes that its receiver has not taken yet: the last one of each
// key, oldest first.
type watch struct {
	prefix string
	out    chan Change
	// added signals that a change was added. It has room for one signal, which is enough.
	added chan struct{}

	mu      sync.Mutex
	waiting *list.List // of Change
	byKey   map[string]*list.Element
}

func newWatch(prefix string) *watch {
	return &watch{
		prefix:  prefix,
		out:     make(chan Change),
		added:   make(chan struct{}, 1),
		waiting: list.New(),
		byKey:   map[string]*list.Element{},
	}
}

// add queues change for the receiver. It never blocks.
func (w *watch) add(change Change) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if older, ok := w.byKey[change.Key]; ok {
		w.waiting.Remove(older)
	}
	w.byKey[change.Key] = w.waiting.PushBack(change)
	select {
	case w.added <- struct{}{}:
	default:
	}
}

// next removes the oldest waiting change.
func (w *watch) next() (Change, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	oldest := w.waiting.Front()
	if oldest == nil {
		return Change{}, false
	}
	change, ok := w.waiting.Remove(oldest).(Change)
	delete(w.byKey, change.Key)
	return change, ok
}

// deliver sends changes to the receiver until ctx ends or closed is closed, then closes the
// receiver's channel.
func (w *watch) deliver(ctx context.Context, closed <-chan struct{}) {
	defer close(w.out)
	for {
		change, ok := w.next()
		if !ok {
			select {
			case <-w.added:
				continue
			case <-ctx.Done():
				return
			case <-closed:
				return
			}
		}
		select {
		case w.out <- change:
		case <-ctx.Done():
			return
		case <-closed:
			return
		}
	}
}
