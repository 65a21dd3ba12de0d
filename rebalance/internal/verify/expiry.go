package verify

import (
	"cmp"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
)

// Each engine applies the maximum TTL to the documents that it receives, by its own clock, and also
// when it builds a copy of old documents. So healthy copies can have different expiries.

// Expiries are the facts that may explain why a document has different expiries.
type Expiries struct {
	Now time.Time
	// Skew is how far the nodes' clocks are apart.
	Skew   time.Duration
	Limits maxttl.Limits
}

// clockResolution allows for the fact that engines count in whole seconds: that can cost a second
// in an expiry, and one in each of the two readings that Skew comes from.
const clockResolution = 3 * time.Second

// maxStall is how many seconds too early a limit may be applied. After a stall, an engine serves
// the requests that have waited before it advances its clock.
const maxStall = 60

// slack is how many seconds two engines' clocks may be apart.
func (e Expiries) slack() int64 { return int64((e.Skew + clockResolution).Seconds()) }

func (e Expiries) mayHaveExpired(d Document) bool { return d.Expiry() <= e.Now.Unix()+e.slack() }

// explain reports whether healthy copies can differ as in d.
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
