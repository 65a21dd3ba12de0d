package catalog

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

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
	record record.Record[T]
	last   atomic.Pointer[T]
}

// Keep returns a handle for the document stored under key.
func Keep[T any](s store.Store, key record.Key) *Cached[T] {
	return &Cached[T]{record: record.At[T](s, key)}
}

// Last returns the document, nil if there is none.
func (c *Cached[T]) Last() *T { return c.last.Load() }

// Load reads the document from the store.
func (c *Cached[T]) Load(ctx context.Context) error {
	stored, revision, err := c.record.Read(ctx)
	if err == nil && revision != 0 {
		c.last.Store(&stored)
	}
	return err
}

// Save replaces the document.
func (c *Cached[T]) Save(ctx context.Context, next T) error {
	err := c.record.Save(ctx, next)
	if err == nil {
		c.last.Store(&next)
	}
	return err
}

// MaintenanceWindow stores the cluster's maintenance window. Once the window has expired it is
// erased, or else a later manager whose clock is behind would consider it open again.
type MaintenanceWindow struct {
	kept   *Cached[cluster.Maintenance]
	saving sync.Mutex
}

// KeepMaintenance returns a handle for the maintenance window in a store.
func KeepMaintenance(s store.Store) *MaintenanceWindow {
	return &MaintenanceWindow{kept: Keep[cluster.Maintenance](s, record.Maintenance)}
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
