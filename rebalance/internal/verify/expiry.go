package verify

import (
	"cmp"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
)

// Each engine applies the maximum TTL to the documents that it receives, and counts it from the
// current time on its own clock. It does so even when it receives old documents, while it builds a
// new copy. So the same document can have different expiries in healthy copies.

// Expiries are the facts that may explain why a document has different expiries.
type Expiries struct {
	Now time.Time
	// Skew is the measured difference between the clocks of the nodes whose copies are compared.
	Skew   time.Duration
	Limits maxttl.Limits
}

// clockResolution is the margin that is added to the measured skew of two engines' clocks, because
// engines count in whole seconds. One second is for the rounding of the two expiries that are
// compared. Two more are for the skew itself, which is computed from two rounded clock readings,
// and so may be that much larger than measured.
const clockResolution = 3 * time.Second

// maxStall is how many seconds an engine's clock may be behind when the engine applies a maximum
// TTL. The document then expires that much too early. The clock can be behind because, after a
// stall, an engine serves the requests that have been waiting before it advances its clock.
const maxStall = 60

// slack is how many seconds two engines' clocks may be apart.
func (e Expiries) slack() int64 { return int64((e.Skew + clockResolution).Seconds()) }

func (e Expiries) mayHaveExpired(d Document) bool { return d.Expiry() <= e.Now.Unix()+e.slack() }

// explain reports whether d is a difference that can occur between healthy copies. The two versions
// must differ only in their expiries, and one of the following must hold:
//   - The expiries are no further apart than the nodes' clocks may be.
//   - Both expiries are in the past.
//   - The collection's maximum TTL can account for the earlier expiry. That is so if the document
//     doesn't expire before that TTL has passed, counted from when it was written.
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
