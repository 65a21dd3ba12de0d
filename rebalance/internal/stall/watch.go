// Package stall has the rule by which work whose length depends on the data times out: it has
// stalled when a reading of its progress has stayed the same for too long. The first reading is no
// progress, and neither is one that fails.
//
// A reading must stop changing when the work hangs. So it must not count anything that goes on
// regardless, such as the writes of clients.
package stall

import "time"

// Watch follows the readings of one piece of work. It has no clock. The zero value has
// seen nothing yet.
type Watch[T comparable] struct {
	last T
	read bool
	// since is when [Watch.Idle] first got the last reading.
	since time.Time
}

// Advanced takes a reading, and reports whether it shows progress. It is for callers
// that restart a timer.
func (w *Watch[T]) Advanced(reading T) bool {
	advanced := w.read && reading != w.last
	w.last, w.read = reading, true
	return advanced
}

// Idle takes a reading, and returns how long there has been no progress.
func (w *Watch[T]) Idle(reading T, now time.Time) time.Duration {
	if w.Advanced(reading) || w.since.IsZero() {
		w.since = now
	}
	return now.Sub(w.since)
}
