package healing

import (
	"cmp"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
)

// dates converts timestamps from the store, such as the time of a failover, to this manager's
// monotonic clock, so that delays can be measured from them. Its keys are the stored times in Unix
// nanoseconds.
//
// A timestamp may come from an earlier manager whose clock was ahead, and a delay that began in the
// future could take far too long. So such a timestamp is converted to the moment when this manager
// first read it.
type dates map[int64]time.Time

// next returns a new [dates] table for the timestamps in h, without modifying d. It reuses the
// conversions that d already has, so that each timestamp is only converted once.
func (d dates) next(h *catalog.Healing, now time.Time) dates {
	next := dates{}
	add := func(stored time.Time) {
		next[stored.UnixNano()] = cmp.Or(d[stored.UnixNano()], clocks.Local(stored, now))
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

// isRecent reports whether a timestamp from the store is less than [restartTime] old. It returns
// false for the zero time.
func (d dates) isRecent(stored, now time.Time) bool {
	return !stored.IsZero() && now.Sub(d.of(stored)) < restartTime
}
