package catalog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A store may apply a write although the call fails, for example because the call's context ends
// during the commit. But the rest of the manager takes an error to mean that nothing was written.
// This file makes that assumption true, in two ways:
//
//   - Reads return a key's old value, without waiting, until a write to the key has succeeded.
//   - A write with an unknown outcome is settled before any other write is sent. To settle a write
//     means to make sure that it has no effect, now or later: see [settlingStore.settleKey].
//
// The alternative would be to repeat a failed write until it succeeds. But that would carry out a
// command long after it was reported as failed.
//
// If the manager dies before it has settled a failed write, the key may have the old or the new
// value, just as if the manager had died during the write.

// SettlingStore is a store in which a write that returns an error has no effect, except on the
// [counters]. If the underlying store applies such a write anyway, the write is undone. A watch may
// still report that write, so watchers should read the key instead of trusting the reported value.
type SettlingStore interface {
	store.Store
	// Settle makes sure that the writes that have failed with an unknown outcome have no effect,
	// now or later. It undoes those that the store has applied.
	Settle(ctx context.Context) error
	// KeepSettling calls Settle whenever that is needed, until ctx ends.
	KeepSettling(ctx context.Context)
	// Unwrap returns the underlying store.
	Unwrap() store.Store
}

const (
	settleInterval = time.Second
	// lateWriteLimit is how long we keep checking for a key after the write to create it has
	// failed. The store may still apply that write late, in which case we have to delete the key.
	lateWriteLimit = 5 * time.Minute
	// maxFailedValues bounds the values that are remembered for a key whose writes keep failing.
	maxFailedValues = 8
)

// counters lists the keys that hold counters. A failed write to a counter isn't undone, because a
// counter must never decrease, and skipping a number does no harm.
var counters = []string{record.Epoch.String(), record.Term.String(), record.Schema.String()}

// Settling wraps a store in a [SettlingStore], unless it is one already. If the store implements
// [store.Leased], so does the result. The wrapper turns a panic in a read or write into an error,
// and logs it. The logger may be nil.
func Settling(s store.Store, log *slog.Logger) SettlingStore {
	if wrapped, ok := s.(SettlingStore); ok {
		return wrapped
	}
	wrapped := &settlingStore{
		guardedStore: guardedStore{s, log}, wake: make(chan struct{}, 1), running: map[string]attempt{}, failed: map[string]attempt{},
	}
	if leased, ok := s.(store.Leased); ok {
		return leasedSettlingStore{wrapped, leased}
	}
	return wrapped
}

type lease interface {
	Until() time.Time
	Lost() <-chan struct{}
	Err() error
}

type leasedSettlingStore struct {
	*settlingStore
	lease
}

type settlingStore struct {
	guardedStore
	wake chan struct{}
	// undone is incremented whenever a failed write has been undone or otherwise made harmless. A
	// read is retried if the counter changes while it runs, because it may have seen the failed
	// write's value.
	undone atomic.Uint64

	// locks has a lock for each key. It is held while the key is written, and while a failed write
	// to the key is being undone.
	locks enginecmd.KeyedLock

	mu sync.Mutex
	// running has the write in progress for each key, and failed has the key's failed writes. To
	// change a key's entry in either map, a goroutine must also hold that key's lock.
	running, failed map[string]attempt
}

// attempt records the writes to one key that are still running or have failed, together with the
// entry that the key had before them. Throughout this file, a key that doesn't exist is represented
// by an entry with a nil value and revision 0.
type attempt struct {
	before store.Entry
	// values holds the values of the running and failed writes, so that we can recognise one that
	// the store has applied. It is emptied once the failed writes need no more attention.
	values [][]byte
	// restored is the revision at which we wrote the key's old value back, in case the store had
	// applied a write despite returning an error. It is 0 if we haven't done so.
	restored uint64
	// flushed is when we learned that the store had finished processing the failed writes, or zero
	// if we don't know that yet. We learn it when the store answers a request that was sent after
	// them.
	flushed time.Time
}

func (a attempt) hasWritten(e store.Entry) bool {
	return slices.ContainsFunc(a.values, func(value []byte) bool { return isSameValue(value, e.Value) })
}

func isSameValue(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// isRefusal reports whether the error of a failed write shows that there is nothing to undo. That
// includes a FileError: after such an error, both the file store and the etcd store have either
// written nothing, or accept no more writes.
func isRefusal(err error) bool {
	return isMismatch(err) || errors.Is(err, store.ErrTooLarge) || errors.Is(err, store.ErrClosed) || errors.As(err, new(*store.FileError))
}

func isMismatch(err error) bool {
	return errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrNotFound)
}

func (s *settlingStore) Unwrap() store.Store { return s.Store }

func (s *settlingStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	for {
		undone := s.undone.Load()
		found, err := s.get(ctx, key)
		if err != nil {
			return nil, 0, err
		}
		s.mu.Lock()
		found = s.visible(found)
		s.mu.Unlock()
		switch {
		case s.undone.Load() != undone:
		case found.Revision == 0:
			return nil, 0, store.ErrNotFound
		default:
			return found.Value, found.Revision, nil
		}
	}
}

func (s *settlingStore) List(ctx context.Context, prefix string) ([]store.Entry, error) {
	for {
		undone := s.undone.Load()
		entries, err := s.guardedStore.List(ctx, prefix)
		if err != nil {
			return nil, err
		}
		entries = s.allVisible(prefix, entries)
		if s.undone.Load() == undone {
			return entries, nil
		}
	}
}

// visible returns what readers should see of an entry that was read from the underlying store. If
// the entry comes from a write that has failed or is still running, that is the key's previous
// entry. The caller must hold s.mu.
func (s *settlingStore) visible(e store.Entry) store.Entry {
	for _, a := range []attempt{s.running[e.Key], s.failed[e.Key]} {
		if a.hasWritten(e) {
			return store.Entry{Key: e.Key, Value: bytes.Clone(a.before.Value), Revision: a.before.Revision}
		}
	}
	return e
}

func (s *settlingStore) allVisible(prefix string, entries []store.Entry) []store.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(s.running)), maps.Keys(s.failed)) {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		i, found := slices.BinarySearchFunc(entries, key, func(e store.Entry, key string) int { return strings.Compare(e.Key, key) })
		if !found {
			entries = slices.Insert(entries, i, store.Entry{Key: key})
		}
		entries[i] = s.visible(entries[i])
	}
	return slices.DeleteFunc(entries, func(e store.Entry) bool { return e.Revision == 0 })
}

// Watch delays each change until the write that caused it has returned. [settlingStore.Get] hides
// writes that are in progress, so a watcher that was told earlier would still read the old value.
func (s *settlingStore) Watch(ctx context.Context, prefix string) (<-chan store.Change, error) {
	changes, err := s.guardedStore.Watch(ctx, prefix)
	if err != nil {
		return nil, err
	}
	out := make(chan store.Change)
	task.Start(func() error {
		defer close(out)
		for change := range changes {
			unlock, err := s.lock(ctx, change.Key)
			if err != nil {
				return err
			}
			unlock()
			select {
			case out <- change:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}, func(err error) { task.Report(s.log, err) })
	return out, nil
}

func (s *settlingStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if value == nil {
		value = []byte{}
	}
	return s.write(ctx, key, value, expected)
}

func (s *settlingStore) Delete(ctx context.Context, key string, expected uint64) error {
	_, err := s.write(ctx, key, nil, expected)
	return err
}

func (s *settlingStore) write(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if err := s.Settle(ctx); err != nil {
		return 0, err
	}
	if slices.Contains(counters, key) {
		return s.put(ctx, key, value, expected)
	}
	unlock, err := s.lock(ctx, key)
	if err != nil {
		return 0, err
	}
	defer unlock()
	if err := s.settleKey(ctx, key); err != nil { // the previous holder of the lock may have failed
		return 0, err
	}
	earlier := s.failure(key)
	if earlier.restored != 0 && expected == earlier.before.Revision {
		expected = earlier.restored // the value is still the one that the caller has read
	}
	before, err := s.get(ctx, key)
	if err != nil {
		return 0, err
	}
	if before.Revision != expected {
		return 0, &store.ConflictError{Key: key, Expected: expected, Found: before.Revision}
	}
	s.mu.Lock()
	s.running[key] = attempt{before: before, values: [][]byte{value}}
	s.mu.Unlock()

	revision, err := s.put(ctx, key, value, expected)

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, key)
	if err == nil {
		delete(s.failed, key)
	} else if !isRefusal(err) {
		values := slices.Concat([][]byte{bytes.Clone(value)}, earlier.values[:min(len(earlier.values), maxFailedValues-1)])
		s.failed[key] = attempt{before: before, values: values}
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
	return revision, err
}

func (s *settlingStore) KeepSettling(ctx context.Context) {
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		for {
			limited, cancel := context.WithTimeout(ctx, RecordLimit)
			_ = s.Settle(limited) // the next write tries again, and reports the error
			cancel()
			if len(s.unsettledKeys()) == 0 || !timing.Sleep(ctx, settleInterval) {
				break
			}
		}
	}
}

func (s *settlingStore) Settle(ctx context.Context) error {
	for _, key := range s.unsettledKeys() {
		unlock, err := s.lock(ctx, key)
		if err == nil {
			err = s.settleKey(ctx, key)
			unlock()
		}
		if err != nil {
			return fmt.Errorf("undoing a failed write of %q to the store: %w", key, err)
		}
	}
	return nil
}

// settleKey makes sure that the failed writes to a key have no effect, even if the store has
// applied them or receives them late. The caller must hold the key's lock.
func (s *settlingStore) settleKey(ctx context.Context, key string) error {
	a := s.failure(key)
	if len(a.values) == 0 {
		return nil
	}
	for {
		found, err := s.get(ctx, key)
		if err != nil {
			return err
		}
		changed := found.Revision != a.before.Revision
		switch {
		case changed && isSameValue(found.Value, a.before.Value): // only the answer was lost last time
			s.finish(a, found.Revision)
			return nil
		case changed && !a.hasWritten(found): // another program's write has won
			s.finish(a, 0)
			return nil
		case changed || found.Revision != 0:
			// Write the old value again. That undoes a failed write that was applied. It also gives
			// the key a new revision, so the store refuses a failed write that arrives later.
			revision, err := s.put(ctx, key, a.before.Value, found.Revision)
			if isMismatch(err) {
				continue
			}
			if err == nil {
				s.finish(a, revision)
			}
			if err == nil || changed || ctx.Err() != nil {
				return err
			}
		case !a.flushed.IsZero() && time.Since(a.flushed) > lateWriteLimit:
			s.finish(a, 0)
		}
		if !a.flushed.IsZero() {
			return nil
		}
		// We couldn't block late writes by giving the key a new revision, because the key doesn't
		// exist or the store is full. Instead, send a deletion that is bound to be refused. Its
		// reply shows that the store has finished processing our failed writes.
		if err := s.guardedStore.Delete(ctx, key, math.MaxInt64); err != nil && !isMismatch(err) {
			return err
		}
		a.flushed = time.Now()
		s.mu.Lock()
		s.failed[key] = a
		s.mu.Unlock()
	}
}

// finish records that a key's failed writes need no more attention, because they were undone or
// will never be applied. If the key's old value was written back, the caller passes the revision of
// that write, and otherwise 0.
func (s *settlingStore) finish(a attempt, restored uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.undone.Add(1)
	delete(s.failed, a.before.Key)
	if restored != 0 {
		s.failed[a.before.Key] = attempt{before: store.Entry{Revision: a.before.Revision}, restored: restored}
	}
}

func (s *settlingStore) failure(key string) attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed[key]
}

func (s *settlingStore) unsettledKeys() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.failed)), func(key string) bool { return len(s.failed[key].values) == 0 })
}

func (s *settlingStore) lock(ctx context.Context, key string) (unlock func(), err error) {
	return s.locks.Take(ctx, key, "")
}

// get reads from the underlying store.
func (s *settlingStore) get(ctx context.Context, key string) (store.Entry, error) {
	value, revision, err := s.guardedStore.Get(ctx, key)
	if err != nil {
		return store.Entry{Key: key}, IgnoreNotFound(err)
	}
	if value == nil {
		value = []byte{}
	}
	return store.Entry{Key: key, Value: value, Revision: revision}, nil
}

// put writes to the underlying store. A nil value deletes the key.
func (s *settlingStore) put(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if value == nil {
		return 0, s.guardedStore.Delete(ctx, key, expected)
	}
	return s.guardedStore.CompareAndSet(ctx, key, value, expected)
}
