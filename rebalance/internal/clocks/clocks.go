package clocks

import "time"

// These are the tolerances for clocks that differ.
const (
	// MaxError is how far a clock may be from the engines' clocks before it counts as wrong.
	MaxError = time.Minute
	// WarningOffset is how far a machine's clock may be from the manager's without a warning. The
	// alerts use the same value.
	WarningOffset = time.Second
	// LeaseDrift is how far two machines' clocks may drift apart during a lease.
	LeaseDrift = time.Second
	// CertificateSkew is how far a peer's clock may be behind when it checks a new certificate.
	CertificateSkew = time.Hour
	// ExpiryRounding is added to the measured skew when expiry times from two engines are compared,
	// because their clocks only count whole seconds. It allows one second for rounding in the
	// expiry times, and two for rounding in the two readings from which the skew was computed.
	ExpiryRounding = 3 * time.Second
)

// Offset returns how far another clock is ahead of ours. It showed a time at some moment between
// our question and its answer. Offset returns the smallest offset that fits that interval, so that
// a slow answer is never taken for a wrong clock.
func Offset(shown, asked, answered time.Time) time.Duration {
	return max(shown.Sub(answered), 0) + min(shown.Sub(asked), 0)
}

// Peer estimates the time on another machine's clock, which counts milliseconds from an arbitrary
// start. The estimate lags by the time that the machine's answer took to arrive.
type Peer struct {
	ms int64
	at time.Time
}

// Read records the time in an answer that has just arrived.
func (p *Peer) Read(ms int64, now time.Time) { p.ms, p.at = ms, now }

// At returns what the clock will show at a time of ours, or 0 if it hasn't been read.
func (p *Peer) At(t time.Time) int64 {
	if p.ms == 0 {
		return 0
	}
	return p.ms + t.Sub(p.at).Milliseconds()
}

// NotAfter returns a stored time, or now if that time is in the future.
func NotAfter(stored, now time.Time) time.Time {
	if stored.After(now) {
		return now
	}
	return stored
}

// Local is like [NotAfter], but the result has a monotonic reading if now has one. So a later jump
// of the wall clock doesn't distort a delay that is measured from it.
func Local(stored, now time.Time) time.Time { return now.Add(min(stored.Sub(now), 0)) }

// Ahead returns how far the clock that wrote a stored time must have been ahead of ours.
func Ahead(stored, now time.Time) time.Duration { return max(stored.Sub(now), 0) }

// IsWithin reports whether a stored time is less than d old. A time that is further than d in the
// future counts as old, because it would otherwise stay recent until then.
func IsWithin(d time.Duration, stored, now time.Time) bool { return now.Sub(stored).Abs() < d }

// Corrected returns the form in which one of this process's times should be stored. It corrects the
// time for our clock's lead, and for any jump that the clock has made since. The time is never
// moved forward, and not by less than a second.
func Corrected(t, now time.Time, lead time.Duration) time.Time {
	corrected := now.Add(t.Sub(now) - lead)
	if t.Round(0).Sub(corrected.Round(0)) < time.Second {
		return t
	}
	return corrected
}
