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

// A request for permission should end when its caller dies, because nobody is then left to stop the
// engine. But a caller that is killed can't withdraw its request. So each caller holds a shared
// lock on the engine's folder, and the agent ends a request once nobody holds that lock. Unlike a
// heartbeat, the lock needs neither the disk nor a clock, and a slow caller is never mistaken for a
// dead one. A mailbox in memory needs no lock, because it is in the same process as its callers.

// request is the content of [RequestFile].
type request struct {
	Stop
	// IsLocked means that the caller holds the lock on the folder. Callers before 1.2 take no lock,
	// and don't set this field.
	IsLocked bool `json:"locked,omitempty"`
}

var errLocked = errors.New("the folder is locked")

// lockAttempts is how often a caller tries to take the lock. An attempt can fail because the agent
// briefly takes the lock itself, to test whether any caller holds it.
const lockAttempts = 10

// lock takes a shared lock on the folder, which shows the agent that the calling process is still
// alive. It returns the function that releases the lock, or nil if the lock can't be taken. Without
// the lock, the agent can't notice if the caller dies, so the caller's request then lasts until its
// deadline.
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

// hasNoCaller reports whether it is proved that no caller holds the lock on the folder.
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

// abandoned remembers the latest request whose caller has died, and when the agent first noticed
// that.
type abandoned struct {
	mu    sync.Mutex
	id    string
	since time.Time
}

// deadline returns the effective deadline of a request. That is the request's own deadline, or the
// time when its caller was found dead if that is earlier.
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
