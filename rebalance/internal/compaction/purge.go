package compaction

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// deletionsKept is how long nodes keep tombstones. Copies that were offline for longer are rebuilt.
const deletionsKept = 3 * 24 * time.Hour

// purgeNothing is a time before all tombstones. It can't be 0, for which an engine uses its own default.
var purgeNothing = time.Unix(1, 0)

// A stream that resumes below a purged tombstone rolls back to zero, and a copy that is being built resumes among the oldest changes. So nothing is
// purged during a rebalance, and after a rebalance or failover the purge doesn't advance for deletionsKept.

// purges has the last change of each bucket's map, by name. A manager doesn't know what happened before its start, so that counts as a change. The
// map is never modified, so that goroutines can share it.
type purges map[string]mapChange

type mapChange struct {
	to          vbmap.Map
	rebalancing bool
	at          time.Time
}

// after returns a copy that includes the buckets' current maps.
func (p purges) after(docs []store.BucketDoc, now time.Time) purges {
	next := purges{}
	for _, doc := range docs {
		last, known := p[doc.Name]
		if rebalancing := doc.Target != nil; !known || rebalancing != last.rebalancing || !slices.EqualFunc(last.to, doc.Map, vbmap.Chain.Equal) {
			last = mapChange{doc.Map, rebalancing, now}
		}
		next[doc.Name] = last
	}
	return next
}

// before returns the time before which a bucket's tombstones may be purged.
func (p purges) before(doc store.BucketDoc, now time.Time) time.Time {
	changed := p.after([]store.BucketDoc{doc}, now)[doc.Name].at
	switch {
	case now.Sub(changed) >= deletionsKept: // even with a target, which an interrupted rebalance may leave for ever
		return now.Add(-deletionsKept)
	case doc.Target != nil:
		return purgeNothing
	}
	return changed.Add(-deletionsKept)
}
