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

// This file lets the agent notice when a process dies while asking for [Permission] to stop the
// engine. Its request should end, because nobody is left to stop the engine, but a killed process
// can't withdraw it.
//
// So the process holds a shared lock on the engine's folder, and the agent ends the request once
// nobody holds that lock. Unlike a heartbeat, the lock never makes a slow process look dead.

// request is the content of [RequestFile].
type request struct {
	Stop
	// IsLocked means that the caller holds the lock on the folder. A caller that can't get the lock
	// goes on without it.
	IsLocked bool `json:"locked,omitempty"`
	// HasEnded means that the caller has stopped waiting. The deadline says that too, but only as
	// long as nobody sets the clock back.
	HasEnded bool `json:"ended,omitempty"`
}

var errLocked = errors.New("the folder is locked")

// lockAttempts is how often [Folder.lock] tries to lock the folder. An attempt can fail because the
// agent briefly takes the lock itself, in [Folder.hasNoCaller].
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

// hasNoCaller reports whether the folder is certainly unlocked, which means that no process in
// [Call.Ask] is holding the lock from [Folder.lock].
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

// ending remembers when the latest [request] ends by the agent's monotonic clock, so that setting
// the machine's clock neither ends nor prolongs it.
type ending struct {
	mu sync.Mutex
	// asked is the request from which at was computed.
	asked request
	at    time.Time
}

// deadline returns when a [request] ends or has ended. That is normally its own deadline. But if
// the caller has stopped waiting or has died, the request has ended at the latest when the agent
// first noticed that.
func (e *ending) deadline(box Mailbox, asked request) time.Time {
	now := time.Now()
	isOver := asked.HasEnded || (asked.IsLocked && now.Before(asked.Deadline) && box.hasNoCaller())
	e.mu.Lock()
	defer e.mu.Unlock()
	own := now.Add(asked.Deadline.Sub(now))
	// A caller that is still waiting may put its deadline off. The end of a call never does.
	hasMoved := !asked.Deadline.Equal(e.asked.Deadline) && (!asked.HasEnded || own.Before(e.at))
	if asked.ID != e.asked.ID || hasMoved {
		e.at = own
	}
	if isOver && now.Before(e.at) {
		e.at = now
	}
	e.asked = asked
	return now.Add(e.at.Sub(now)) // as the machine's clock would show it now
}
