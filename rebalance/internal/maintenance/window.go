// Package maintenance keeps the cluster's maintenance window, during which the manager neither
// repairs nor fails over by itself. The other parts ask the [Window] whether it is open. Its
// process announces when it opens and ends.
package maintenance

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Window is the stored maintenance window, with a copy in memory. Its methods may be called from
// any goroutine.
type Window struct {
	System *actors.System
	Store  store.Store
	Events *actors.Bus[cluster.Event]
	Log    *slog.Logger
	// Ended is called when a window has ended. It is also called when the process starts without an
	// open window, because its predecessor may have missed the end. It must not block.
	Ended func()

	saving sync.Mutex
	last   atomic.Pointer[cluster.Maintenance]
}

func (w *Window) record() record.Record[cluster.Maintenance] {
	return record.At[cluster.Maintenance](w.Store, record.Maintenance)
}

// Load reads the window. A window that starts in the future was written by a manager whose clock
// was ahead, and is shifted to start now.
func (w *Window) Load(ctx context.Context) error {
	stored, _, err := w.record().Read(ctx)
	if err != nil {
		return err
	}
	ahead := clocks.Ahead(stored.Since, time.Now())
	stored.Since, stored.Until = stored.Since.Add(-ahead), stored.Until.Add(-ahead)
	w.last.Store(&stored)
	return nil
}

// Save replaces the window. Call [Window.Announce] afterwards.
func (w *Window) Save(ctx context.Context, next cluster.Maintenance) error {
	w.saving.Lock()
	defer w.saving.Unlock()
	return w.save(ctx, next)
}

func (w *Window) save(ctx context.Context, next cluster.Maintenance) error {
	err := w.record().Save(ctx, next)
	if err == nil {
		w.last.Store(&next)
	}
	return err
}

// erase clears a window that has expired, or else a later manager whose clock is behind would
// consider it open again. It does nothing if another window has been saved in the meantime.
func (w *Window) erase(ctx context.Context, expired *cluster.Maintenance) error {
	w.saving.Lock()
	defer w.saving.Unlock()
	if w.last.Load() != expired {
		return nil
	}
	return w.save(ctx, cluster.Maintenance{})
}

// Now returns the open maintenance window, or nil.
func (w *Window) Now() *cluster.Maintenance {
	if last := w.last.Load(); last != nil && time.Now().Before(last.Until) {
		return last
	}
	return nil
}

// On reports whether a maintenance window is open.
func (w *Window) On() bool { return w.Now() != nil }
