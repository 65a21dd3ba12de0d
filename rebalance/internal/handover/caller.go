package handover

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// A call for permission ends with its caller, because no stop can follow. A caller that is killed
// can't withdraw its request, so each holds a shared lock on the engine's folder, and the agent
// ends a request once nobody has that lock. Unlike a heartbeat, this needs neither the disk nor a
// clock, and never takes a slow caller for a dead one. A mailbox in memory ends with its callers
// anyway.

// request is the content of [RequestFile].
type request struct {
	Stop
	// IsLocked means that the caller holds the lock. Since 1.2.
	IsLocked bool `json:"locked,omitempty"`
}

var errLocked = errors.New("the folder is locked")

// lockAttempts outlast the moment for which the agent takes the lock to test it.
const lockAttempts = 10

// lock returns nil if the lock can't be had. The request then lasts until its deadline.
func (f Folder) lock(ctx context.Context) (unlock func()) {
	dir, err := os.Open(string(f))
	if err != nil {
		return nil
	}
	unlock = func() { _ = dir.Close() }
	for range lockAttempts {
		if err = filelock.TryShared(dir, errLocked); err == nil {
			return unlock
		}
		if !errors.Is(err, errLocked) || !timing.Sleep(ctx, pollInterval) {
			break
		}
	}
	unlock()
	return nil
}

// hasNoCaller reports whether it is proved that nobody holds the lock.
func (f Folder) hasNoCaller() bool {
	dir, err := os.Open(string(f))
	if err != nil {
		return false
	}
	defer dir.Close() //nolint:errcheck // it was only locked
	return filelock.Try(dir, errLocked) == nil
}

func (*memory) lock(context.Context) func() { return nil }

func (*memory) hasNoCaller() bool { return false }

// abandoned remembers since when the latest request has been without its caller.
type abandoned struct {
	mu    sync.Mutex
	id    string
	since time.Time
}

// deadline returns when a request ends, or has ended.
func (a *abandoned) deadline(box Mailbox, asked request) time.Time {
	now := time.Now()
	isGone := asked.IsLocked && now.Before(asked.Deadline) && box.hasNoCaller()
	a.mu.Lock()
	defer a.mu.Unlock()
	if isGone && a.id != asked.ID {
		a.id, a.since = asked.ID, now
	}
	if a.id == asked.ID && a.since.Before(asked.Deadline) {
		return a.since
	}
	return asked.Deadline
}
