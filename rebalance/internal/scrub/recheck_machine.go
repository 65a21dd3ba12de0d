package scrub

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file schedules repeat comparisons of vbuckets that have a finding: a record that their
// copies differ, or that one copy is unreadable. The problem may go away by itself, if a file
// becomes readable again, or clients overwrite the documents that differ. A finding can block
// handovers and rebalances, so these checks run even if the regular background comparison is turned
// off.
//
// A finding is also cleared if the copies that it describes are deleted. But copies that were built
// in the meantime may still differ. So if a copy has joined the chain while the finding existed,
// the vbucket is compared once more: see findings.Finding.Recheck.

const (
	// A vbucket with a finding is compared again after firstDelay. The delay then doubles each
	// time, up to maxDelay.
	firstDelay, maxDelay = 15 * time.Second, 6 * time.Hour
	// If a repeat comparison shows that a vbucket's copies still differ, all repeat comparisons
	// pause. The pause is pauseFactor times as long as the comparison took, but at most maxPause.
	//
	// If a copy is still unreadable, the pause is always maxPause. Its engine counts the failed
	// reads, and frequent failures would make the disk look broken, which could get the node failed
	// over.
	pauseFactor = 4
	maxPause    = 30 * time.Second
)

// vbucket names a vbucket.
type vbucket struct {
	bucket string
	vb     uint16
}

// rechecks schedules the repeat comparisons of vbuckets whose copies were found to differ or to be
// unreadable. The schedule isn't stored, so a new manager compares them all again. The zero value
// is an empty schedule.
type rechecks struct {
	open        map[vbucket]recheck
	pausedUntil time.Time
}

type recheck struct {
	chain vbmap.Chain
	delay time.Duration
	due   time.Time
}

// observe updates the schedule. It is given all vbuckets that need a repeat comparison, with their
// current chains, and drops all others. If a vbucket's chain has changed, it may have a copy that
// has never been compared, so its delay is reset to firstDelay.
func (r *rechecks) observe(now time.Time, chains map[vbucket]vbmap.Chain) {
	open := map[vbucket]recheck{}
	for at, chain := range chains {
		open[at] = r.open[at]
		if !slices.Equal(open[at].chain, chain) {
			open[at] = recheck{chain, firstDelay, now.Add(firstDelay)}
		}
	}
	r.open = open
}

// due returns the vbuckets whose repeat comparison is due. Those that have been compared least
// often come first, because their problem is the most likely to have gone away. A problem that has
// outlasted many comparisons probably has a lasting cause.
func (r *rechecks) due(now time.Time) []vbucket {
	if now.Before(r.pausedUntil) {
		return nil
	}
	due := slices.DeleteFunc(slices.Collect(maps.Keys(r.open)), func(at vbucket) bool { return now.Before(r.open[at].due) })
	slices.SortFunc(due, func(a, b vbucket) int {
		x, y := r.open[a], r.open[b]
		return cmp.Or(cmp.Compare(x.delay, y.delay), x.due.Compare(y.due), cmp.Compare(a.bucket, b.bucket), cmp.Compare(a.vb, b.vb))
	})
	return due
}

// handleStillOpen schedules the next check of a vbucket whose finding is still open, or whose
// copies still haven't all been compared.
func (r *rechecks) handleStillOpen(at vbucket, began, now time.Time, isUnreadable bool) {
	next := r.open[at]
	next.delay = min(2*next.delay, maxDelay)
	next.due = now.Add(next.delay)
	r.open[at] = next
	r.pausedUntil = now.Add(min(pauseFactor*now.Sub(began), maxPause))
	if isUnreadable {
		r.pausedUntil = now.Add(maxPause)
	}
}
