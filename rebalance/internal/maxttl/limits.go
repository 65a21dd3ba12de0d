package maxttl

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const (
	// Unlimited is the value that [Limits.Effective] returns for a collection that has no maximum
	// TTL, so that its documents may live for ever.
	Unlimited int64 = math.MaxInt64
	// The value inherited is used in place of a maximum TTL if a collection doesn't set one. The
	// bucket's maximum TTL then applies to that collection.
	inherited = -1

	// defaultCollection is the ID of the default collection.
	defaultCollection = 0
)

// Limits are the maximum TTLs of a bucket and of its collections, in seconds. They are stored as
// JSON.
type Limits struct {
	// Bucket is the bucket's limit, or 0 if the bucket has none.
	Bucket int64 `json:"bucket,omitempty"`
	// Collections maps a collection's ID to the maximum TTL that is set on that collection, which
	// overrides the bucket's. The value 0 exempts the collection from any maximum TTL. A collection
	// without an entry inherits the bucket's.
	Collections map[uint32]int64 `json:"collections,omitempty"`
	// exists is the set of the IDs of all the bucket's collections. Only [Parse] fills it, and it
	// is not stored. If it is nil, the collections are unknown, and [Limits.has] assumes that every
	// ID exists.
	exists map[uint32]bool
}

// Parse returns the limits of a bucket, given the bucket's own maximum TTL and its collections
// manifest as JSON. An empty manifest means that the bucket only has the default collection.
func Parse(bucket time.Duration, manifest []byte) (Limits, error) {
	l := Limits{}.WithBucket(bucket)
	if len(manifest) == 0 {
		l.exists = map[uint32]bool{defaultCollection: true}
		return l, nil
	}
	var parsed struct {
		Scopes []struct {
			Collections []struct {
				UID    string
				MaxTTL *int64
			}
		}
	}
	if err := json.Unmarshal(manifest, &parsed); err != nil {
		return l, fmt.Errorf("collections manifest: %w", err)
	}
	l.Collections, l.exists = map[uint32]int64{}, map[uint32]bool{}
	for _, scope := range parsed.Scopes {
		for _, c := range scope.Collections {
			id, err := strconv.ParseUint(c.UID, 16, 32)
			if err != nil {
				return l, fmt.Errorf("collections manifest: %w", err)
			}
			l.exists[uint32(id)] = true
			if c.MaxTTL != nil {
				l.Collections[uint32(id)] = *c.MaxTTL
			}
		}
	}
	return l, nil
}

// WithBucket returns a copy of l in which the bucket has the given limit. The collections keep
// their own limits.
func (l Limits) WithBucket(limit time.Duration) Limits {
	l.Bucket = int64(limit / time.Second)
	return l
}

// Effective returns the limit that applies to a collection's documents, or [Unlimited].
func (l Limits) Effective(collection uint32) int64 { return l.resolve(l.own(collection)) }

// LimitAny reports whether the bucket or any of its collections has a maximum TTL.
func (l Limits) LimitAny() bool {
	return l.Bucket > 0 || slices.ContainsFunc(slices.Collect(maps.Values(l.Collections)), func(own int64) bool { return own > 0 })
}

func (l Limits) own(collection uint32) int64 {
	if own, ok := l.Collections[collection]; ok {
		return own
	}
	return inherited
}

func (l Limits) resolve(own int64) int64 {
	if own == inherited {
		own = l.Bucket
	}
	return cmp.Or(own, Unlimited)
}

func (l Limits) has(collection uint32) bool { return l.exists == nil || l.exists[collection] }

// Modified compares two sets of limits, and returns the sorted IDs of the collections whose maximum
// TTL setting has changed. It ignores collections that were created or dropped in between.
func (l Limits) Modified(next Limits) []uint32 {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(l.Collections)), maps.Keys(next.Collections))
	ids = slices.DeleteFunc(ids, func(id uint32) bool { return !l.has(id) || !next.has(id) || l.own(id) == next.own(id) })
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Exceed reports whether the limits in l let any documents live longer than the given earlier
// limits did, in the bucket or in any collection. If so, the change from the earlier limits to l is
// a raise.
func (l Limits) Exceed(earlier Limits) bool {
	isRaised := func(id uint32) bool { return l.Effective(id) > earlier.Effective(id) }
	return l.resolve(inherited) > earlier.resolve(inherited) || slices.ContainsFunc(earlier.Modified(l), isRaised)
}

// ExceedCopy reports whether an existing copy of a vbucket has too low a maximum TTL in any
// collection, compared with a copy newly built under l. Such a copy would expire documents too
// early, so it should be rebuilt.
//
// The last argument holds the copy's "collections-details" statistics.
func (l Limits) ExceedCopy(vb uint16, stats map[string]string) bool {
	for id := range l.exists {
		prefix := stat.OfVBucket(vb, fmt.Sprintf("%#x:", id))
		own, err := strconv.ParseInt(stats[prefix+"maxTTL"], 10, 64)
		if err != nil {
			own = inherited
		}
		if stats[prefix+"name"] != "" && l.resolve(own) < l.inNewCopy(id) {
			return true
		}
	}
	return false
}

// inNewCopy returns the lowest maximum TTL that a node applies to a collection while it builds a
// new copy of a vbucket.
//
// That is normally just the collection's effective maximum TTL. The exception is the default
// collection: a new copy applies the bucket's maximum TTL to it at first, until the collection's
// own setting arrives over DCP.
func (l Limits) inNewCopy(collection uint32) int64 {
	if collection == defaultCollection {
		return min(l.Effective(collection), l.resolve(inherited))
	}
	return l.Effective(collection)
}

// ShortenNewCopies reports whether new copies would expire documents too early under these limits.
// That is so if the default collection has a higher limit than the bucket, because a new copy
// starts by applying the bucket's limit to the default collection.
func (l Limits) ShortenNewCopies() bool {
	return l.inNewCopy(defaultCollection) < l.Effective(defaultCollection)
}

// ShortenedCopiesWarning returns the warning for a bucket for which [Limits.ShortenNewCopies] is
// true. It includes advice on what to do.
func ShortenedCopiesWarning(bucket string) string {
	return fmt.Sprint("the default collection outlives the bucket's max_ttl, but new copies apply max_ttl to its older documents, "+
		"which then expire early. ", advice.LimitOtherCollections(bucket))
}

// RaisedWarning returns the warning for a bucket in which a limit was raised at the given time. It
// tells the operator that existing documents still expire by the old limit.
func RaisedWarning(raised time.Time) string {
	return fmt.Sprintf("a maximum TTL was raised or removed at %s. Documents that were written or copied before then still expire "+
		"by the old limit, even those older than that limit, and some only after a failover. Touch or rewrite them to keep them",
		raised.UTC().Format(time.RFC3339))
}
