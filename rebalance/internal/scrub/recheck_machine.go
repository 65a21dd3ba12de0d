package scrub

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides when a vbucket with a finding is compared again. A finding is the record that
// the vbucket's copies differ, or that one of them is unreadable. Its cause may go away: a file may
// become readable again, or clients may replace the documents that differ. Findings block handovers
// and rebalances, so they are checked again even if the regular background comparison is turned
// off.
//
// A vbucket may need another comparison even after its finding has ended. A finding can end merely
// because the copies that it describes are gone. It says little about the copies that were built in
// the meantime, and those may still differ. So a copy that has joined the chain while the finding
// was open is always compared: see findings.Finding.Recheck.

const (
	// A finding is checked again after firstDelay, which doubles each time up to maxDelay.
	firstDelay, maxDelay = 15 * time.Second, 6 * time.Hour
	// If a vbucket's finding is still open after a check, no vbucket is checked for a while. That
	// pause is pauseFactor times as long as the check took, but at most maxPause.
	//
	// If the vbucket has an unreadable copy, the pause is always maxPause. That copy's engine
	// counts the failed reads. Frequent failures would make its disk look broken, which could get
	// the node failed over.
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

// observe updates the list of vbuckets to check. The argument chains has every vbucket that has a
// finding, or still needs a comparison after one. If a vbucket's chain has changed, its delay
// starts again at firstDelay, because the chain may have a copy that hasn't been read.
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

// due returns the vbuckets that may be checked now. The vbuckets that were checked least often come
// first. A check is most likely to clear their findings, whereas a finding that has survived many
// checks probably has a lasting cause.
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
