package findings

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file tracks documents that have an earlier expiry time on the active than in another copy.
// When the active expires them, it deletes them from its replicas too, so a later comparison finds
// nothing wrong. A possible loss is therefore reported when the first such expiry is due, if the
// active is still suspect.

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

// expiry returns the time at which a node's copy, which has just been compared, will first expire a
// document too early: see [Copy].Expires.
//
// A comparison that skipped some copy may have missed such a document, so it can only move the
// recorded time earlier.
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

// The method named "at" returns f with Due and Reported updated for the given time. The boolean
// means that a possible loss must be reported now, because the current or previous active may have
// begun to expire documents too early. It is only true once for each loss.
func (f Finding) at(now time.Time, chain vbmap.Chain) (_ Finding, isLoss bool) {
	if f.Reported > now.Unix() { // a clock that was ahead must not suppress the reports until then
		f.Reported = 0
	}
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
