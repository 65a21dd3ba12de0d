package findings

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file reports the loss of documents that have a wrong, earlier expiry time on the active than
// in another copy. When the active expires them, it deletes them from its replicas too, so a later
// comparison finds nothing wrong. The loss is therefore reported when the first such expiry is due.

// earliest returns the earliest of the Unix times that aren't 0, or else 0.
func earliest(times ...int64) (first int64) {
	for _, t := range times {
		if t != 0 && (first == 0 || t < first) {
			first = t
		}
	}
	return first
}

// ExpiresEarly records that a document in a node's copy expires at the given Unix time, although it
// lives longer in another copy. The time 0 means that there is no such document, and is ignored.
func (e *Evidence) ExpiresEarly(node string, at int64) {
	if e.expires == nil {
		e.expires = map[string]int64{}
	}
	e.expires[node] = earliest(e.expires[node], at)
}

// expiry returns the new [Copy].Expires for a node whose copy has just been compared.
//
// The new result normally replaces the old value. But a comparison that skipped a copy may have
// missed a difference in expiry times, so in that case expiry returns the earlier of the two
// values.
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

// The method named "at" returns f with Due and Reported updated for the given time. It also returns
// true, once for each value of Due, if that time has been reached: the active may then have deleted
// documents whose expiry times are wrong.
//
// The old value of Due is checked too, because the active may have changed since the previous call.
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
