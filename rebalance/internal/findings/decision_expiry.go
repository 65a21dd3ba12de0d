package findings

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// An active whose documents expire too early deletes them from its replicas too. The copies are
// then equal, so only the time tells that loss from a repair by clients.

// earliest returns the earliest of the Unix times that aren't 0, or else 0.
func earliest(times ...int64) (first int64) {
	for _, t := range times {
		if t != 0 && (first == 0 || t < first) {
			first = t
		}
	}
	return first
}

// ExpiresEarly notes that a document expires on node at a Unix time, and later in another copy. It
// ignores the time 0.
func (e *Evidence) ExpiresEarly(node string, at int64) {
	if e.expires == nil {
		e.expires = map[string]int64{}
	}
	e.expires[node] = earliest(e.expires[node], at)
}

// expiry returns [Copy].Expires for a node that e has compared. What was known before still holds
// if the copy with the later expiries may not have taken part.
func (f Finding) expiry(chain vbmap.Chain, node string, e Evidence) int64 {
	expires := e.expires[node]
	if len(e.Differing) > 1 { // a replica may share the expiry in which the active differs from another
		expires = earliest(expires, e.expires[chain.Active()])
	}
	isLeftOut := func(other string) bool {
		_, wasCompared := e.Differing[other]
		return (!wasCompared && other != chain.Active()) || f.IsUnreadable(other) // only its keys were compared
	}
	if slices.ContainsFunc(f.nodes(), isLeftOut) {
		return earliest(expires, f.Copies[node].Expires)
	}
	return expires
}

// at returns the finding at the time now. isLoss means that documents may have expired too early
// since the last call, on the active of that time or on that of chain.
func (f Finding) at(now time.Time, chain vbmap.Chain) (_ Finding, isLoss bool) {
	before := f.Due
	f.Due = 0
	if !f.IsGood(chain.Active()) {
		f.Due = f.Copies[chain.Active()].Expires
	}
	for _, due := range []int64{before, f.Due} {
		if f.Reported < due && due <= now.Unix() {
			f.Reported, isLoss = due, true
		}
	}
	return f, isLoss
}
