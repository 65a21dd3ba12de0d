package compaction

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// longestRebalance limits how long an unfinished rebalance suspends the purging of tombstones. A
// rebalance counts as unfinished while the bucket has a target map. An interrupted rebalance may
// leave that map in place indefinitely, so there has to be a limit.
const longestRebalance = 3 * 24 * time.Hour

// purgeNothing is a time before all tombstones. It can't be 0, for which an engine uses
// its own default.
var purgeNothing = time.Unix(1, 0)

// Purging tombstones can force a rollback: if a stream resumes from a seqno below that of a purged
// tombstone, its copy has to start again from zero. A copy that is being built is most at risk,
// because its stream may resume among the oldest changes. So nothing is purged during a rebalance.
//
// Streams also have to resume after a rebalance or a failover. So for one tombstone lifetime after
// a change of the map, compactions only purge the tombstones that had already expired before the
// change.

// purges records, by bucket name, when each bucket's map last changed. Tombstones are kept for
// longer after such a change: see [purges.before]. A newly started manager doesn't know the time of
// the last change, so it assumes that the map has just changed.
//
// A purges value is never modified, so goroutines can share it.
type purges map[string]mapChange

type mapChange struct {
	to          vbmap.Map
	rebalancing bool
	at          time.Time
}

// after returns an updated copy of p for the given buckets. If a bucket is new, has a different
// map, or has begun or ended a rebalance, its time of last change becomes the given time.
func (p purges) after(docs []store.BucketDoc, now time.Time) purges {
	next := purges{}
	for _, doc := range docs {
		last, known := p[doc.Name]
		if rebalancing := doc.Target != nil; !known || rebalancing != last.rebalancing ||
			!slices.EqualFunc(last.to, doc.Map, vbmap.Chain.Equal) {
			last = mapChange{doc.Map, rebalancing, now}
		}
		next[doc.Name] = last
	}
	return next
}

// before returns the cutoff for purging a bucket's tombstones: only those from before that time may
// be purged. The second argument is the bucket's tombstone lifetime.
func (p purges) before(doc store.BucketDoc, age time.Duration, now time.Time) time.Time {
	changed := p.after([]store.BucketDoc{doc}, now)[doc.Name].at
	switch {
	case doc.Target != nil && now.Sub(changed) < max(age, longestRebalance):
		return purgeNothing
	case now.Sub(changed) < age:
		now = changed
	}
	if before := now.Add(-age); before.After(purgeNothing) { // engines would read a time before 1970 as the far future
		return before
	}
	return purgeNothing
}
