package verify

import (
	"cmp"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
)

// Each engine applies the maximum TTL to the documents that it receives, and counts it from the
// current time on its own clock. It does so even when it receives old documents, while it builds a
// new copy. So the same document can have different expiries in healthy copies.

// Expiries holds the clock readings and maximum TTLs that [Compare] needs when a document expires
// at different times in two copies. They show whether that difference is harmless.
type Expiries struct {
	Now time.Time
	// Skew is the measured difference between the clocks of the nodes whose copies are compared.
	Skew   time.Duration
	Limits maxttl.Limits
}

// maxStall is the tolerance, in seconds, for expiry times that are too early because an engine had
// stalled. After a stall, an engine executes the waiting writes before it updates its clock, so it
// counts their maximum TTL from a time in the past.
const maxStall = 60

// slack returns the tolerance, in seconds, for comparing times from two engines: their measured
// clock skew plus a margin for rounding.
func (e Expiries) slack() int64 { return int64((e.Skew + clocks.ExpiryRounding).Seconds()) }

func (e Expiries) mayHaveExpired(d Document) bool { return d.Expiry() <= e.Now.Unix()+e.slack() }

// explain reports whether a difference is harmless, because healthy copies can have it too. The two
// versions must be equal except for their expiry times, and one of these must hold:
//
//   - The times differ by no more than the possible skew between the nodes' clocks.
//   - Both times are in the past.
//   - The collection's maximum TTL accounts for the earlier time.
func (e Expiries) explain(d Difference) bool {
	if !d.OnlyInExpiry() {
		return false
	}
	slack := e.slack()
	earlier, later := min(d.Active.Expiry(), d.Replica.Expiry()), max(d.Active.Expiry(), d.Replica.Expiry())
	if later-earlier <= slack || later < e.Now.Unix() {
		return true
	}
	collection, _, err := mcbp.SplitCollection([]byte(d.Key()))
	limit := e.Limits.Effective(collection)
	written := min(int64(d.Active.CAS/1e9), e.Now.Unix()) // a CAS is a time in nanoseconds
	// Check whether the maximum TTL could have caused the earlier expiry time. An engine counts the
	// TTL from when it receives the document, so the result is never before written+limit.
	return err == nil && limit != maxttl.Unlimited && earlier+slack+maxStall >= written+limit
}

// Expiry returns the Unix time at which d expires, or the largest number if it never does.
func (d Document) Expiry() int64 { return cmp.Or(int64(d.Expiration), math.MaxInt64) }

// OnlyInExpiry reports whether the two versions are equal apart from their expiries.
func (d Difference) OnlyInExpiry() bool {
	replica := d.Replica
	replica.Expiration = d.Active.Expiration
	return d.Active == replica
}
