package compaction

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// longestRebalance limits how long a rebalance's target map prevents tombstones from being purged.
// An interrupted rebalance may leave its target map in place indefinitely.
const longestRebalance = 3 * 24 * time.Hour

// purgeNothing is a time before all tombstones. It can't be 0, for which an engine uses
// its own default.
var purgeNothing = time.Unix(1, 0)

// If a stream resumes at a seqno below that of a purged tombstone, its copy is rolled back to zero.
// A copy that is being built is most at risk, because its stream may resume among the oldest
// changes. So nothing is purged during a rebalance.
//
// Normally a compaction purges the tombstones that are older than the bucket's tombstone lifetime.
// After a rebalance or a failover, it only purges those that were already that old when the map
// changed. This restriction lasts for one tombstone lifetime.

// purges records the last change of each bucket's map, by bucket name. That time determines which
// tombstones may be purged: see [purges.before]. The manager's start counts as a change, because
// the manager doesn't know what happened earlier. A purges value is never modified, so that
// goroutines can share it.
type purges map[string]mapChange

type mapChange struct {
	to          vbmap.Map
	rebalancing bool
	at          time.Time
}

// after returns a copy of p, updated with the current maps of the buckets in docs.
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

// before returns the time before which a bucket's tombstones may be purged. age is how
// long they last.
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
