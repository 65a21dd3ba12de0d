package healing

import (
	"cmp"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
)

// dates translates the stored times of pending work to this manager's monotonic clock. Its keys are
// the stored times in Unix nanoseconds.
//
// Another manager may have stored a time, and its clock may have been ahead. Waiting for such a
// time could take far too long. So no translated time is later than the moment when this manager
// first read it.
type dates map[int64]time.Time

// next returns the dates for the pending work in h. It doesn't change d.
func (d dates) next(h *catalog.Healing, now time.Time) dates {
	next := dates{}
	add := func(stored time.Time) {
		next[stored.UnixNano()] = cmp.Or(d[stored.UnixNano()], now.Add(min(stored.Sub(now), 0)))
	}
	if h.Rebuild != nil {
		add(h.Rebuild.Since)
	}
	for _, p := range h.Returns {
		add(p.Since)
	}
	for _, s := range h.Stops {
		add(s.At)
	}
	return next
}

func (d dates) of(stored time.Time) time.Time { return cmp.Or(d[stored.UnixNano()], stored) }

// isRecent reports whether a stored time is set, and less than [restartTime] ago.
func (d dates) isRecent(stored, now time.Time) bool {
	return !stored.IsZero() && now.Sub(d.of(stored)) < restartTime
}
