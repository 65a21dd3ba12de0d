package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// ReadJSON decodes the document under key, and returns its revision. It fails with
// store.ErrNotFound if there is none, and with a *[store.CorruptError] if it can't be decoded.
func ReadJSON(ctx context.Context, s store.Store, key string, into any) (revision uint64, err error) {
	value, revision, err := s.Get(ctx, key)
	if err != nil {
		return 0, err
	}
	if err := json.Unmarshal(value, into); err != nil {
		return 0, &store.CorruptError{Key: key, Err: err}
	}
	return revision, nil
}

// WriteJSON stores a document, and returns its new revision. It fails with store.ErrConflict unless
// key still has the given revision.
func WriteJSON(ctx context.Context, s store.Store, key string, doc any, revision uint64) (uint64, error) {
	value, err := json.Marshal(doc)
	if err != nil {
		return 0, err
	}
	return s.CompareAndSet(ctx, key, value, revision)
}

// ReplaceJSON stores a document, overwriting any previous value. Unlike [WriteJSON], it takes no
// expected revision, but reads the current one first. So it only fails with a conflict if somebody
// else writes the key between that read and its own write.
func ReplaceJSON(ctx context.Context, s store.Store, key string, doc any) error {
	_, revision, err := s.Get(ctx, key)
	if err = IgnoreNotFound(err); err == nil {
		_, err = WriteJSON(ctx, s, key, doc, revision)
	}
	return err
}

// IgnoreNotFound returns nil instead of store.ErrNotFound.
func IgnoreNotFound(err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	return err
}

// Cached is a small document in the store, with a copy in memory. Its methods may be called from
// any goroutine.
type Cached[T any] struct {
	store store.Store
	key   string
	last  atomic.Pointer[T]
}

// Keep returns a handle for the document stored under key.
func Keep[T any](s store.Store, key string) *Cached[T] { return &Cached[T]{store: s, key: key} }

// Last returns the document, nil if there is none.
func (c *Cached[T]) Last() *T { return c.last.Load() }

// Load reads the document from the store.
func (c *Cached[T]) Load(ctx context.Context) error {
	var stored T
	_, err := ReadJSON(ctx, c.store, c.key, &stored)
	if err == nil {
		c.last.Store(&stored)
	}
	return IgnoreNotFound(err)
}

// Save replaces the document.
func (c *Cached[T]) Save(ctx context.Context, next T) error {
	for {
		err := ReplaceJSON(ctx, c.store, c.key, next)
		if errors.Is(err, store.ErrConflict) {
			continue
		}
		if err == nil {
			c.last.Store(&next)
		}
		return err
	}
}

// MaintenanceWindow stores the cluster's maintenance window. Once the window has expired it is
// erased, or else a later manager whose clock is behind would consider it open again.
//
// If the store is replaced with an older copy, the window in that copy applies:
//
//   - A window that an operator has since closed opens again, until its stored end time. It isn't
//     discarded, because operators open a window in order to move the store, and that window has to
//     survive the move.
//   - A window that was opened after the copy was made is lost, so the manager repairs and fails
//     over as usual.
type MaintenanceWindow struct {
	kept   *Cached[cluster.Maintenance]
	saving sync.Mutex
}

// KeepMaintenance returns a handle for the maintenance window in a store.
func KeepMaintenance(s store.Store) *MaintenanceWindow {
	return &MaintenanceWindow{kept: Keep[cluster.Maintenance](s, "maintenance")}
}

// Load reads the window. A window that starts in the future was written by a manager whose clock
// was ahead, and is shifted to start now.
func (m *MaintenanceWindow) Load(ctx context.Context) error {
	err := m.kept.Load(ctx)
	if last, now := m.kept.Last(), time.Now().UTC(); last != nil && last.Since.After(now) {
		m.kept.last.Store(&cluster.Maintenance{Since: now, Until: now.Add(last.Until.Sub(last.Since)), Who: last.Who, Reason: last.Reason})
	}
	return err
}

// Save replaces the window.
func (m *MaintenanceWindow) Save(ctx context.Context, next cluster.Maintenance) error {
	m.saving.Lock()
	defer m.saving.Unlock()
	return m.kept.Save(ctx, next)
}

// Expire clears the stored maintenance window once the given window is over. It does nothing if
// another window has been saved in the meantime.
func (m *MaintenanceWindow) Expire(ctx context.Context, window *cluster.Maintenance) error {
	ctx, cancel := context.WithTimeout(ctx, RecordLimit)
	defer cancel()
	m.saving.Lock()
	defer m.saving.Unlock()
	if m.kept.Last() != window {
		return nil
	}
	return m.kept.Save(ctx, cluster.Maintenance{})
}

// Now returns the open maintenance window, or nil.
func (m *MaintenanceWindow) Now() *cluster.Maintenance {
	if last := m.kept.Last(); last != nil && time.Now().Before(last.Until) {
		return last
	}
	return nil
}

// On reports whether a maintenance window is open.
func (m *MaintenanceWindow) On() bool { return m.Now() != nil }
