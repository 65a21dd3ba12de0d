package healing

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// failingShare is the fraction of DiskPeriod for which a disk must have been failing to
// count as bad.
const failingShare = 0.6

// disks records when each node's disk was failing during the last DiskPeriod.
type disks struct {
	seen     time.Time
	failures map[string][]span
}

type span struct{ from, until time.Time }

// observe records the disk failures in the snapshot f, and sets BadDisk and HadDiskErrors on the
// nodes in f.
func (d *disks) observe(f *facts) {
	if f.Settings.DiskPeriod == cluster.Never {
		return
	}
	period, failures := f.Settings.DiskPeriod.Duration(), map[string][]span{}
	start := f.At.Add(-period)
	for i, n := range f.Nodes {
		spans := slices.DeleteFunc(d.failures[n.Name], func(s span) bool { return s.until.Before(start) })
		if n.State != cluster.NodeUp { // its disk statistics are stale, but a restart of its agent repairs no disk
			failures[n.Name], f.Nodes[i].HadDiskErrors = spans, len(spans) > 0
			continue
		}
		switch last := len(spans) - 1; {
		case !n.DiskFails || d.seen.IsZero():
		case last >= 0 && spans[last].until.Equal(d.seen):
			spans[last].until = f.At
		default:
			spans = append(spans, span{d.seen, f.At})
		}
		var failed time.Duration
		for _, s := range spans {
			failed += s.until.Sub(latest(s.from, start))
		}
		hangs := n.DiskWaits >= period || n.Stalled >= period
		failures[n.Name], f.Nodes[i].BadDisk = spans, failed.Seconds() >= failingShare*period.Seconds() || hangs
		f.Nodes[i].HadDiskErrors = len(spans) > 0
	}
	d.seen, d.failures = f.At, failures
}
