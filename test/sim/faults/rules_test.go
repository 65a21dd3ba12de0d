package faults

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/testdata/bridge"
)

// This part of the ledger knows what a bucket's settings have allowed engines to do to documents.

const (
	// unlimited and inherited are maximum TTLs. A collection inherits that of its bucket.
	unlimited, inherited time.Duration = math.MaxInt64, 0
	// clockSlack is how far engines' clocks may lag. They count whole seconds, so they may also be
	// one ahead.
	clockSlack = 3 * time.Second
	// shortAge is the longest tombstone age that a story waits for.
	shortAge = time.Minute
)

// endOfTime ends the period of a limit that is still in force.
var endOfTime = time.Unix(math.MaxUint32, 0)

// rules belong to one bucket.
type rules struct {
	limits      limits
	collections map[uint32]*collection
	// dropped has the collections whose drops were acknowledged, by ID.
	dropped map[uint32]drop
	// tombstoneAge is today's. purges means that it has been short at some time.
	tombstoneAge time.Duration
	purges       bool
	// purgesDurable means that the engines may purge the tombstones of durable deletes at once: see
	// TestADurableDeleteDuringABackfillIsPurgedEarly. hadMinimum means that the bucket has made
	// plain writes durable at some time.
	purgesDurable, hadMinimum bool
	// wasRaised means that a maximum TTL has been raised, maybe in a collection that is gone.
	wasRaised bool
	// evicts means that the bucket is a cache that has been full.
	evicts bool
	// freezes are the periods in which a real engine was frozen.
	freezes []period
}

type period struct{ from, until time.Time }

// slowestClock returns the earliest time with which an engine may stamp a request sent at t. Real
// engines read a clock that a timer advances, and after a freeze they may serve requests first.
func (r *rules) slowestClock(t time.Time) time.Time {
	slowest := t
	for _, p := range r.freezes {
		if p.from.Before(slowest) && t.Before(p.until) {
			slowest = p.from
		}
	}
	return slowest.Add(-clockSlack)
}

// collection is one that hasn't been dropped.
type collection struct {
	name   string
	limits limits
}

func newRules(b rebalance.BucketConfig) *rules {
	r := &rules{collections: map[uint32]*collection{0: {name: "_default"}}, dropped: map[uint32]drop{}}
	r.limits.begin(limitOf(b.BucketSettings), time.Time{})
	r.collections[0].limits.begin(inherited, time.Time{})
	r.purgesDurable = *program != "" && b.Kind == rebalance.Ephemeral
	r.adopt(b)
	return r
}

func limitOf(s rebalance.BucketSettings) time.Duration {
	if ttl := bridge.MaxTTL(s); ttl > 0 {
		return ttl
	}
	return unlimited
}

// adopt takes the settings that affect tombstones.
func (r *rules) adopt(b rebalance.BucketConfig) {
	r.tombstoneAge = bridge.TombstoneAge(b)
	r.purges = r.purges || r.purgesSoon()
	r.hadMinimum = r.hadMinimum || (b.MinDurability != "" && b.MinDurability != "none")
}

func (r *rules) mayPurge(deletion write) bool {
	return r.purges || (r.purgesDurable && (deletion.durable || r.hadMinimum))
}

func (r *rules) purgesSoon() bool { return r.tombstoneAge >= 0 && r.tombstoneAge <= shortAge }

// limit is a maximum TTL, with the period in which engines may apply it.
type limit struct {
	period
	ttl time.Duration
	// silent means that it was raised with no warning about the expiries that copies keep.
	silent bool
}

// limits is the history of a maximum TTL. Periods overlap while an edit is under way.
type limits []limit

func (l *limits) begin(ttl time.Duration, from time.Time) {
	*l = append(*l, limit{period: period{from, endOfTime}, ttl: ttl})
}

// acknowledge records that the newest limit has replaced the lower ones. Higher ones only end if it
// has arrived everywhere, because the manual lets nodes that are down get a lower limit late.
func (l limits) acknowledge(everywhere, warned bool) {
	newest := l[len(l)-1]
	for i, old := range l[:len(l)-1] {
		isRaise := old.ttl != inherited && old.ttl < newest.ttl
		if old.until.Equal(endOfTime) && (isRaise || everywhere) {
			l[i].until = time.Now()
			l[i].silent = isRaise && !warned
		}
	}
}

// effective returns the history of the limit that applies to a collection.
func (r *rules) effective(id uint32) (all limits) {
	for _, own := range r.collections[id].limits {
		if own.ttl != inherited {
			all = append(all, own)
			continue
		}
		for _, l := range r.limits {
			if own.from.After(l.from) {
				l.from = own.from
			}
			if own.until.Before(l.until) {
				l.until = own.until
				l.silent = own.silent
			}
			if !l.until.Before(l.from) {
				all = append(all, l)
			}
		}
	}
	return all
}

// noteRaises must follow each new limit.
func (r *rules) noteRaises() {
	for id := range r.collections {
		onlyFalls := slices.IsSortedFunc(r.effective(id), func(a, b limit) int { return cmp.Compare(b.ttl, a.ttl) })
		r.wasRaised = r.wasRaised || !onlyFalls
	}
}

func (r *rules) wasLimited(id uint32) bool {
	return slices.ContainsFunc(r.effective(id), func(l limit) bool { return l.ttl != unlimited })
}

// wrongExpiry says what is wrong with the expiry of a version in a copy, or returns "". An engine
// applies the limit that is in force whenever it receives the document.
func (r *rules) wrongExpiry(id uint32, found document, v version) string {
	since := slices.DeleteFunc(r.effective(id), func(l limit) bool { return l.until.Before(v.sent) })
	isAtWrite := func(l limit) bool { return v.ambiguous || !l.from.After(v.ack.at) }
	allows := func(l limit) bool {
		return isAtWrite(l) && (l.ttl == unlimited || (found.expiry != 0 && time.Until(found.expiresAt()) <= l.ttl+clockSlack))
	}
	switch {
	case !slices.ContainsFunc(since, allows):
		return "a document outlives the limit under which it was written"
	case found.expiry == v.expiry:
		return ""
	case found.expiry == 0 || (v.expiry != 0 && found.expiry > v.expiry):
		return "a document expires too late"
	}
	if id == 0 { // it has no creation event, so a new copy applies the bucket's limit until the collection's own arrives
		since = append(since, r.limits...)
	}
	why := "a document expires early, by no limit that was in force"
	for _, l := range since {
		switch stamped := found.expiresAt().Add(-l.ttl); {
		case stamped.Before(r.slowestClock(l.from)), stamped.Before(r.slowestClock(v.sent)):
		case max(stamped.Sub(l.until), time.Until(stamped)) > time.Second:
		case l.silent && !isAtWrite(l):
			why = "a copy keeps the expiry from a limit that was raised without a warning"
		default:
			return ""
		}
	}
	return why
}
