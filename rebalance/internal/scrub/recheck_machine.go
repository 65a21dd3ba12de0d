package scrub

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The cause of a finding may pass: a file can be opened again, or clients replace the documents.
// Since findings block handovers and rebalances, they are checked again even if the passes are off.
//
// A finding knows little about copies that were built since. If it ends because other copies are
// gone, those that remain may still differ. So a new copy is compared even then: see
// [findings.Finding].Recheck.

const (
	// A finding is checked again after firstDelay, which doubles each time up to maxDelay.
	firstDelay, maxDelay = 15 * time.Second, 6 * time.Hour
	// A check that doesn't end its finding is followed by a pause of pauseFactor times its length,
	// up to maxPause. An unreadable copy always gets maxPause: its engine counts the failed reads,
	// and a disk that keeps failing gets its node failed over.
	pauseFactor = 4
	maxPause    = 30 * time.Second
)

// vbucket names a vbucket.
type vbucket struct {
	bucket string
	vb     uint16
}

// rechecks decides which finding is checked again next. It isn't stored, so a new manager checks
// them all. The zero value has no findings.
type rechecks struct {
	open        map[vbucket]recheck
	pausedUntil time.Time
}

type recheck struct {
	chain vbmap.Chain
	delay time.Duration
	due   time.Time
}

// observe takes the chains of all vbuckets that have findings or are owed a check. A new chain
// starts over, because it may have a copy that hasn't been read.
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

// due returns the vbuckets that may be checked now. Those that were checked least often come first,
// because they are the most likely to end.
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

// handleStillOpen handles a check that has left a finding open, or a recheck owed.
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
