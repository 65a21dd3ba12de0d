package bucketworker

import "time"

// stallLimit is how long downloads wait behind others that receive nothing.
const stallLimit = 10 * time.Second

// stallDetector decides whether the running downloads of an engine have stalled. The zero value has seen nothing yet.
type stallDetector struct {
	// received is the engine's count of downloaded bytes, and advanced is when that count last changed.
	received uint64
	advanced time.Time
}

// stalled records the engine's count, and reports whether it has stayed the same for stallLimit.
func (s *stallDetector) stalled(received uint64, now time.Time) bool {
	if received != s.received || s.advanced.IsZero() {
		s.received, s.advanced = received, now
	}
	return now.Sub(s.advanced) >= stallLimit
}
