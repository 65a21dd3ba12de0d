// Package stall implements timeouts for work whose duration depends on the amount of data. A fixed
// timeout would be wrong for such work. Instead, its progress is read regularly, for example as a
// seqno or a count of bytes, and the work has stalled when that reading has stayed the same for too
// long. Neither the first reading nor a failed one counts as progress.
//
// A reading must stop changing when the work hangs. So it must not count anything that goes on
// regardless, such as the writes of clients.
package stall

import "time"

// Watch detects whether a piece of work makes progress, by comparing successive measurements of it,
// such as seqnos. It reads no clock, so the caller supplies the time. The zero value is ready to
// use.
type Watch[T comparable] struct {
	last T
	read bool
	// since is when [Watch.Idle] first saw the measurement that is stored in w.last.
	since time.Time
}

// Advanced records a new measurement, and reports whether it differs from the previous one. It is
// for callers that run their own timer, and restart it on progress.
func (w *Watch[T]) Advanced(reading T) bool {
	advanced := w.read && reading != w.last
	w.last, w.read = reading, true
	return advanced
}

// Idle records reading, and returns how long there has been no progress.
func (w *Watch[T]) Idle(reading T, now time.Time) time.Duration {
	if w.Advanced(reading) || w.since.IsZero() {
		w.since = now
	}
	return now.Sub(w.since)
}
