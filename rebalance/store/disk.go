package store

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/shearpin/shearpin/actors/task"
)

// Disk is the persistent backend of a store created by [New]. Only one goroutine at a
// time calls it.
type Disk interface {
	// Load returns everything on the disk, and the revision of the last write, which may have been
	// a delete. It is called once, before any other method.
	Load() (entries []Entry, revision uint64, err error)
	// Commit applies the changes atomically. Once it has returned nil, they survive any crash.
	// If it fails but may have applied them, all later commits must fail too. If it panics, the
	// store closes itself.
	Commit(changes []Change) error
	// Close releases the disk, so that others can open it.
	Close() error
}

// diskStore is a [Store] on a disk. Its content is small, so all of it is cached in memory: reads
// never wait for the disk, and a watch only sees changes that are already on disk. One goroutine
// commits the writes in revision order, batching those that are waiting.
type diskStore struct {
	disk Disk
	// cache is a copy of the content on disk. Only the committing goroutine changes it,
	// after each commit.
	cache  *Memory
	writes chan *diskWrite
	// closing is closed by the first call of Close. ended is closed when the committing goroutine
	// has exited.
	closing, ended chan struct{}
	close          sync.Once
	closed         error
	// crash is the panic of the committing goroutine, if any. It is set before ended is closed.
	crash error
}

var _ Store = (*diskStore)(nil)

// New returns a store backed by d. The disk is closed when the store is closed, or at once if
// loading fails.
func New(d Disk) (Store, error) {
	s := &diskStore{
		disk: d, cache: NewMemory(),
		writes: make(chan *diskWrite), closing: make(chan struct{}), ended: make(chan struct{}),
	}
	if err := s.cache.load(d); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	task.Start(func() error { s.commitAll(); return nil }, s.commitsEnded)
	return s, nil
}

// load fills an empty in-memory store with the content of a disk.
func (m *Memory) load(d Disk) error {
	entries, revision, err := d.Load()
	for _, entry := range entries {
		m.entries[entry.Key] = entry
	}
	m.revision = revision
	return err
}

// Get implements [Store].
func (s *diskStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	return s.cache.Get(ctx, key)
}

// List implements [Store].
func (s *diskStore) List(ctx context.Context, prefix string) ([]Entry, error) {
	return s.cache.List(ctx, prefix)
}

// Watch implements [Store].
func (s *diskStore) Watch(ctx context.Context, prefix string) (<-chan Change, error) {
	return s.cache.Watch(ctx, prefix)
}

// CompareAndSet implements [Store].
func (s *diskStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	// The caller may modify its value as soon as we return, when the commit may still be running.
	return s.write(ctx, &diskWrite{key: key, value: append([]byte{}, value...), expected: expected})
}

// Delete implements [Store].
func (s *diskStore) Delete(ctx context.Context, key string, expected uint64) error {
	_, err := s.write(ctx, &diskWrite{key: key, expected: expected})
	return err
}

// Close implements [Store].
func (s *diskStore) Close() error {
	s.close.Do(func() {
		close(s.closing)
		<-s.ended
		s.closed = errors.Join(s.crash, s.cache.Close(), task.Guard(nil, s.disk.Close))
	})
	return s.closed
}

// diskWrite is a call waiting for its commit. revision and err are read after done is closed.
type diskWrite struct {
	ctx      context.Context // to see whether the caller still waits
	key      string
	value    []byte // nil deletes
	expected uint64
	done     chan struct{}
	revision uint64
	err      error
}

// write passes a write to the committing goroutine, and waits.
func (s *diskStore) write(ctx context.Context, w *diskWrite) (uint64, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	w.ctx, w.done = ctx, make(chan struct{})
	select {
	case s.writes <- w:
	case <-s.closing:
		return 0, ErrClosed
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	select {
	case <-w.done:
		return w.revision, w.err
	case <-s.ended:
		if s.crash != nil {
			return 0, s.crash
		}
		return w.revision, w.err // an orderly end answers all writes first
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// These constants limit how many writes are committed together. Without maxBatchWrites, a steady
// stream of writes could keep extending a batch, and so delay the answers to its first writes.
// maxBatchBytes keeps a commit below etcd's limit of 1.5 MiB for a request. A single write that is
// larger than maxBatchBytes is committed on its own.
const (
	maxBatchWrites = 64
	maxBatchBytes  = 1 << 20
)

// commitAll commits writes until the store is closed.
func (s *diskStore) commitAll() {
	for {
		select {
		case w := <-s.writes:
			for w != nil {
				var writes []*diskWrite
				writes, w = s.nextBatch(w)
				s.commit(writes)
			}
		case <-s.closing:
			return
		}
	}
}

// commitsEnded is called when the goroutine that commits writes has exited. If that goroutine
// panicked, commitsEnded closes the store. It is unknown whether the last commit reached the disk,
// so the cache can no longer be trusted.
func (s *diskStore) commitsEnded(crash error) {
	s.crash = crash
	close(s.ended)
	if crash != nil {
		_ = s.Close() // the owner's Close returns the same error
	}
}

// nextBatch returns first and the writes that are queued behind it. A write that doesn't fit into
// the same commit is returned as next.
func (s *diskStore) nextBatch(first *diskWrite) (writes []*diskWrite, next *diskWrite) {
	writes = []*diskWrite{first}
	size := first.size()
	for len(writes) < maxBatchWrites {
		select {
		case w := <-s.writes:
			size += w.size()
			if size > maxBatchBytes {
				return writes, w
			}
			writes = append(writes, w)
		default:
			return writes, nil
		}
	}
	return writes, nil
}

func (w *diskWrite) size() int { return len(w.key) + len(w.value) }

// commit stores a batch of writes in one transaction, and gives each caller its result. A write
// whose expected revision is wrong fails on its own. The revisions are checked in order, so each
// write sees the effect of the writes before it in the batch.
func (s *diskStore) commit(writes []*diskWrite) {
	var changes []Change
	last := s.cache.revision // only this goroutine writes to it
	made := map[string]uint64{}
	for _, w := range writes {
		found, ok := made[w.key]
		if !ok {
			found = s.cache.entries[w.key].Revision
		}
		if w.err = w.refuse(found); w.err != nil {
			continue
		}
		last++
		w.revision, made[w.key] = last, last
		if w.value == nil {
			made[w.key] = 0
		}
		changes = append(changes, Change{Key: w.key, Value: w.value, Revision: last})
	}
	if len(changes) > 0 {
		if err := s.disk.Commit(changes); err != nil {
			for _, w := range writes {
				w.revision, w.err = 0, err // it may have been refused because of a write that then failed
			}
		} else {
			s.cache.applyAll(changes)
		}
	}
	for _, w := range writes {
		close(w.done)
	}
}

// refuse checks whether the write can be applied, given the revision that its key has now. It
// returns the error for the caller, or nil if the write may go ahead.
func (w *diskWrite) refuse(found uint64) error {
	switch {
	case w.ctx.Err() != nil:
		return w.ctx.Err()
	case found != w.expected:
		return &ConflictError{Key: w.key, Expected: w.expected, Found: found}
	case w.value == nil && w.expected == 0:
		return ErrNotFound
	case len(w.key) == 0 || len(w.key) > maxFileKey:
		return fmt.Errorf("store: key of %d bytes, must be 1 to %d", len(w.key), maxFileKey)
	}
	return nil
}

// applyAll applies several writes, which readers see all at once.
func (m *Memory) applyAll(changes []Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, change := range changes {
		m.apply(change)
	}
}
