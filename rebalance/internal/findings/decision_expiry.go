package findings

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file tracks when documents will expire too early. An active whose documents expire too early
// deletes them from its replicas too. Afterwards the copies are equal, just as they would be if
// clients had repaired the documents by rewriting them. A comparison can't tell these two cases
// apart, so a loss is reported if the time of the first early expiry passes while the active is
// still in doubt.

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

// expiry computes the new [Copy].Expires for a node whose copy has just been compared. That is the
// first time at which the copy will expire a document earlier than another copy does.
//
// Normally the new comparison replaces the old value. But if it has skipped one of the known
// copies, that may be the very copy with the later expiries. The comparison then can't show that
// the problem is gone, so the earlier of the old and new times is used.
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

// The method named "at" checks whether documents may have been lost by expiring too early. It
// returns the finding with Due and Reported brought up to date, and true if a possible loss has to
// be reported now.
//
// A loss is reported once, when the time comes at which an untrusted active expires a document that
// lives longer in another copy. Both the current active and the active at the time of the previous
// call are checked.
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
