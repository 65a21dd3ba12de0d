package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
)

// The times in a record say until when copies were in sync. If they came from a clock that was
// ahead, the next manager would take the copies for more recent than they are. It can only notice
// that while those times are still in the future. So the manager corrects them as it stores them.

// calibration says how to turn the tracker's times into the times of a record.
type calibration struct {
	now  time.Time
	lead time.Duration
}

// Calibrate says what the manager's clock shows, and how far it is known to be ahead. Call it
// before [Tracker.TakeRecord].
func (t *Tracker) Calibrate(now time.Time, lead time.Duration) {
	t.calibration = calibration{now, lead}
}

// date returns the form in which a time is stored.
func (c calibration) date(t time.Time) time.Time {
	if c.now.IsZero() || !t.After(cluster.Unwatched) {
		return t
	}
	return clocks.Corrected(t, c.now, c.lead)
}

// correct returns a record with corrected times. It doesn't change the maps and slices that the
// record shares with the tracker.
func (c calibration) correct(r record) record {
	r.Noted = c.date(r.Noted)
	for name, node := range r.Nodes {
		node.Until = c.date(node.Until)
		r.Nodes[name] = node
	}
	for i := range r.Gaps {
		r.Gaps[i].Since = c.date(r.Gaps[i].Since)
	}
	r.Losses, r.Inherited = slices.Clone(r.Losses), maps.Clone(r.Inherited)
	for i := range r.Losses {
		r.Losses[i].Since = c.date(r.Losses[i].Since)
	}
	for vb, inherited := range r.Inherited {
		r.Inherited[vb] = inheritance{inherited.Seqno, c.date(inherited.Since)}
	}
	return r
}
