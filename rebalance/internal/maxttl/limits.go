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

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const (
	// Unlimited is the effective limit of a collection whose documents may live for ever.
	Unlimited int64 = math.MaxInt64
	// inherited is the own limit of a collection that has the bucket's.
	inherited = -1

	defaultCollection = 0
)

// Limits are the maximum TTLs of a bucket, in seconds; 0 means no limit. Their JSON is stored.
type Limits struct {
	Bucket int64 `json:"bucket,omitempty"`
	// Collections override the bucket's limit, by collection ID.
	Collections map[uint32]int64 `json:"collections,omitempty"`
	// exists has all collections, or is nil if they aren't known.
	exists map[uint32]bool
}

// Parse returns the limits of a bucket with this collections manifest, which may be empty.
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

// WithBucket returns the limits that the same collections have under another limit of the bucket.
func (l Limits) WithBucket(limit time.Duration) Limits {
	l.Bucket = int64(limit / time.Second)
	return l
}

// Effective returns the limit that applies to a collection's documents, or [Unlimited].
func (l Limits) Effective(collection uint32) int64 { return l.resolve(l.own(collection)) }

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

// Modified returns the collections that exist in both l and next, with different limits of their
// own.
func (l Limits) Modified(next Limits) []uint32 {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(l.Collections)), maps.Keys(next.Collections))
	ids = slices.DeleteFunc(ids, func(id uint32) bool { return !l.has(id) || !next.has(id) || l.own(id) == next.own(id) })
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Exceed reports whether l lets any document live longer than the earlier limits did.
func (l Limits) Exceed(earlier Limits) bool {
	isRaised := func(id uint32) bool { return l.Effective(id) > earlier.Effective(id) }
	return l.resolve(inherited) > earlier.resolve(inherited) || slices.ContainsFunc(earlier.Modified(l), isRaised)
}

// ExceedCopy reports whether a rebuilt copy would let any document live longer than the copy with
// these statistics, of the group collections-details, does.
func (l Limits) ExceedCopy(vb uint16, stats map[string]string) bool {
	for id := range l.exists {
		prefix := fmt.Sprintf("vb_%d:%#x:", vb, id)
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

// inNewCopy returns the lowest limit that a copy applies while it is built.
func (l Limits) inNewCopy(collection uint32) int64 {
	if collection == defaultCollection {
		return min(l.Effective(collection), l.resolve(inherited))
	}
	return l.Effective(collection)
}

// ShortenNewCopies reports whether the default collection outlives the bucket's limit.
func (l Limits) ShortenNewCopies() bool {
	return l.inNewCopy(defaultCollection) < l.Effective(defaultCollection)
}

// ShortenedCopiesWarning describes [Limits.ShortenNewCopies], with advice.
func ShortenedCopiesWarning(bucket string) string {
	return fmt.Sprint("the default collection outlives the bucket's max_ttl, but new copies apply max_ttl to its older documents, "+
		"which then expire early. ", advice.LimitOtherCollections(bucket))
}

// RaisedWarning says what raising a limit cannot undo.
func RaisedWarning(raised time.Time) string {
	return fmt.Sprintf("a maximum TTL was raised or removed at %s. Documents that were written or copied before then still expire "+
		"by the old limit, even those older than that limit, and some only after a failover. Touch or rewrite them to keep them",
		raised.UTC().Format(time.RFC3339))
}
