package settings

import (
	"fmt"
	"math"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
)

// TTLs are the maximum TTLs of a bucket and its collections.
type TTLs struct {
	bucket time.Duration
	// own has every collection by ID. The value is 0 if it has the bucket's limit.
	own map[uint32]time.Duration
}

const (
	unlimited         = time.Duration(math.MaxInt64)
	defaultCollection = 0
)

func orUnlimited(limit time.Duration) time.Duration {
	if limit == 0 {
		return unlimited
	}
	return limit
}

// TTLsOf returns the limits of a bucket with these settings and this manifest, which may be empty.
func TTLsOf(b cluster.BucketSettings, manifest []byte) (TTLs, error) {
	t := TTLs{own: map[uint32]time.Duration{}}.With(b)
	if len(manifest) == 0 {
		t.own[defaultCollection] = 0
		return t, nil
	}
	names, err := mgmt.CollectionNames(manifest)
	if err != nil {
		return t, fmt.Errorf("collections manifest: %w", err)
	}
	for id := range names {
		t.own[id] = 0
	}
	limits, err := mgmt.MaxTTLs(manifest)
	for id, seconds := range limits {
		t.own[id] = orUnlimited(time.Duration(seconds) * time.Second)
	}
	return t, err
}

// With returns the limits that the same collections have under other bucket settings.
func (t TTLs) With(b cluster.BucketSettings) TTLs {
	t.bucket = orUnlimited(MaxTTL(b))
	return t
}

func (t TTLs) effective(collection uint32) time.Duration {
	if own := t.own[collection]; own != 0 {
		return own
	}
	return t.bucket
}

// anyKept reports whether f is true for a collection that exists both in t and in next.
func (t TTLs) anyKept(next TTLs, f func(id uint32) bool) bool {
	for id := range t.own {
		if _, kept := next.own[id]; kept && f(id) {
			return true
		}
	}
	return false
}

// AreRaisedBy reports whether next lets documents live longer.
func (t TTLs) AreRaisedBy(next TTLs) bool {
	return next.bucket > t.bucket || t.anyKept(next, func(id uint32) bool { return next.effective(id) > t.effective(id) })
}

// MustReachCopiesBefore reports whether all copies must have t before next takes effect.
//
// A stream that resumes only has a collection's last modification. A copy that had missed an
// earlier one would apply its outdated limit to the documents in between. Likewise, a copy that had
// missed an exemption would apply a new limit of the bucket.
func (t TTLs) MustReachCopiesBefore(next TTLs) bool {
	return t.anyKept(next, func(id uint32) bool {
		return next.own[id] != t.own[id] || next.bucket < t.bucket && next.own[id] > next.bucket
	})
}

// ShortenNewCopies reports whether the default collection outlives the bucket's limit. That
// collection has no creation event, so a new copy applies the bucket's limit until it receives the
// collection's last modification. Nothing can prevent that.
func (t TTLs) ShortenNewCopies() bool { return t.own[defaultCollection] > t.bucket }

// CheckChange refuses a change that leads to [TTLs.ShortenNewCopies], or makes it worse. Any new
// modification does, because more documents precede it.
func (t TTLs) CheckChange(next TTLs) error {
	if next.ShortenNewCopies() && (next.bucket < t.bucket || next.own[defaultCollection] != t.own[defaultCollection]) {
		return fmt.Errorf("%w: the default collection can't have a higher maximum TTL than the bucket, or be exempt, "+
			"because new copies would apply the bucket's limit to its documents; limit the other collections instead of the bucket",
			cluster.ErrInvalidSetting)
	}
	return nil
}

// ShortenedCopiesWarning describes [TTLs.ShortenNewCopies], with advice.
func ShortenedCopiesWarning(bucket string) string {
	return fmt.Sprint("the default collection outlives the bucket's max_ttl, but new copies apply max_ttl to its older documents, "+
		"which then expire early. ", advice.LimitOtherCollections(bucket))
}

// RaisedTTLWarning says what raising a limit cannot undo.
func RaisedTTLWarning(raised time.Time) string {
	return fmt.Sprintf("a maximum TTL was raised or removed at %s. Documents that were written or copied before then still expire "+
		"by the old limit, even those older than that limit, and some only after a failover. Touch or rewrite them to keep them",
		raised.UTC().Format(time.RFC3339))
}
