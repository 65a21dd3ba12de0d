package maxttl

import (
	"errors"
	"fmt"
	"slices"
)

// History records past changes of the maximum TTLs of a bucket's collections, as far as they are
// needed to decide whether the next change is safe. Its keys are collection IDs. A collection whose
// maximum TTL is known never to have changed has no entry.
//
// A History is stored as JSON. Its methods don't modify it, but return a new History.
type History map[uint32]past

// past is the history of one collection.
type past struct {
	// Pending means that some copy may not have the collection's latest modification on disk. It is
	// set before a modification is made, and only [History.Confirmed] clears it.
	Pending bool `json:"pending,omitempty"`
	// Raised means that some copy may not have persisted an increase of the collection's maximum
	// TTL. While it is set, the next change of that TTL has to wait: see [History.MustWait].
	//
	// Invariant: Raised implies Pending.
	Raised bool `json:"raised,omitempty"`
	// Origins lists the maximum TTLs that this collection may have been created with, oldest first:
	// see [origin]. There can be several, because a flushed or recreated vbucket creates its
	// collections anew.
	//
	// Invariant: no two entries have the same Limit, there are at most [maxOrigins], and the
	// default collection has none.
	Origins []origin `json:"origins,omitempty"`
	// Branches is a checksum that changes whenever a vbucket is flushed or recreated, or 0 if
	// unknown. [History.After] records it at each change of the collection's maximum TTL.
	Branches uint32 `json:"branches,omitempty"`
}

// origin is a maximum TTL that a new copy may start with. The copy takes it from the DCP event that
// created the collection, and only learns of later changes afterwards.
type origin struct {
	// Limit is the collection's maximum TTL in seconds, 0 for none, or [inherited].
	Limit int64 `json:"limit"`
	// Highest is the highest maximum TTL that the collection may have had after Limit, and before
	// its current setting. It is 0 if there was no other setting in that time, and it never
	// decreases.
	//
	// If Highest is above Limit, the collection must not return to Limit: see [History.Check].
	Highest int64 `json:"highest,omitempty"`
}

// maxOrigins limits how many [origin] values are kept for a collection. Beyond that number, the
// second oldest is dropped, so that the first and the latest ones remain.
const maxOrigins = 16

// Unknown returns a worst-case [History] for a bucket that has none recorded, given the bucket's
// current maximum TTLs. It assumes that some copy lacks the latest setting of each collection that
// has its own maximum TTL.
//
// If the caller says that a maximum TTL was ever raised, Unknown assumes that every collection has
// an increase that some copy lacks.
func Unknown(l Limits, raised bool) History {
	h := History{}
	for id := range l.exists {
		if raised || l.own(id) != inherited {
			h[id] = past{Pending: true, Raised: raised}
		}
	}
	return h
}

// AfterRestore returns a worst-case version of a [History] that comes from an outdated store, such
// as a restored backup. The argument has the maximum TTLs from the same store.
//
// Those TTLs may have been raised since the backup. So the result assumes that each was raised, and
// that some copy has yet to persist the increase. It also records each as a possible [origin].
func (h History) AfterRestore(l Limits) History {
	after := History{}
	for id := range l.exists {
		p := h[id]
		p.Pending, p.Raised = true, true
		if id != defaultCollection {
			p.leave(l.own(id), 0)
		}
		after[id] = p
	}
	return after
}

// ceiling returns the highest maximum TTL that a collection with the given setting can have. A
// collection that inherits the bucket's maximum TTL counts as [Unlimited], because the bucket might
// have none.
func ceiling(own int64) int64 { return Limits{}.resolve(own) }

// Check returns an error if changing the maximum TTLs from the first set to the second would make
// new copies expire documents too early:
//   - A collection must not return to its initial limit after a higher one. Its limit would seem
//     never to have changed, so new copies would apply it to the documents written in between.
//   - The default collection must not have a higher limit than the bucket. New copies start by
//     applying the bucket's limit to that collection.
//
// See rules 3 and 4 in the package documentation.
func (h History) Check(now, next Limits) error {
	modified := now.Modified(next)
	// New copies apply the bucket's maximum TTL to the default collection, so that collection must
	// not have a higher one. If it already has, only refuse edits that could make matters worse.
	if next.ShortenNewCopies() && (next.resolve(inherited) < now.resolve(inherited) || slices.Contains(modified, defaultCollection)) {
		return errors.New("the default collection can't have a higher maximum TTL than the bucket, or be exempt, " +
			"because new copies would apply the bucket's limit to its documents; limit the other collections instead of the bucket")
	}
	for _, id := range modified {
		for _, o := range h[id].Origins {
			if limit := next.Effective(id); o.Limit == next.own(id) && max(o.Highest, ceiling(now.own(id))) > limit {
				return fmt.Errorf("the collection can't return to this maximum TTL after a higher one, because new copies would apply it "+
					"to the documents from in between; choose another value, such as %d", h[id].unusedAbove(limit))
			}
		}
	}
	return nil
}

// unusedAbove returns the lowest maximum TTL above the given one that isn't in p.Origins.
// [History.Check] suggests it to the operator in place of a value that it refuses.
func (p past) unusedAbove(limit int64) int64 {
	for {
		limit++
		if !slices.ContainsFunc(p.Origins, func(o origin) bool { return o.Limit == limit }) {
			return limit
		}
	}
}

// MustWait reports whether changing the maximum TTLs from the first set to the second has to wait
// until all copies have persisted the earlier changes. Without the wait, a lagging copy could apply
// too low a limit, and expire documents early.
func (h History) MustWait(now, next Limits) bool {
	bucket := next.resolve(inherited)
	for id, p := range h {
		// A lagging copy may not have received the collection's own maximum TTL yet, and would use
		// the bucket's. Lowering the bucket's would make that copy expire documents too early.
		if p.Pending && bucket < now.resolve(inherited) && bucket < next.Effective(id) {
			return true
		}
	}
	// A backfill only carries the latest change of a collection's maximum TTL. So a lagging copy
	// could miss an earlier increase, and expire documents too early.
	return slices.ContainsFunc(now.Modified(next), func(id uint32) bool { return h[id].Raised })
}

// After returns the [History] that results from changing the maximum TTLs from the first set to the
// second. The caller stores the result before making the change. The result stays valid if the
// change fails.
//
// The last argument is a checksum that must change whenever a vbucket is flushed or recreated, or 0
// if unknown. Such a vbucket creates its collections anew, with their current maximum TTLs.
func (h History) After(now, next Limits, branches uint32) History {
	after := History{}
	for id, p := range h {
		if now.has(id) {
			after[id] = p
		}
	}
	for _, id := range now.Modified(next) {
		p := after[id]
		p.Pending = true
		p.Raised = p.Raised || ceiling(next.own(id)) > now.Effective(id)
		if id != defaultCollection {
			p.leave(now.own(id), branches)
		}
		after[id] = p
	}
	return after
}

// leave records the collection's current maximum TTL, just before it is changed. The second
// argument is a checksum that reveals flushed or recreated vbuckets: see [History.After].
func (p *past) leave(own int64, branches uint32) {
	// Find out whether some vbucket may have created the collection with the outgoing maximum TTL.
	// That is so at the first change, and after a vbucket has been flushed or recreated.
	isNewOrigin := branches == 0 || branches != p.Branches
	p.Branches = branches
	p.Origins = slices.Clone(p.Origins)
	for i, o := range p.Origins {
		if o.Limit == own {
			isNewOrigin = false
		} else {
			p.Origins[i].Highest = max(o.Highest, ceiling(own))
		}
	}
	if isNewOrigin {
		p.Origins = append(p.Origins, origin{Limit: own})
	}
	if len(p.Origins) > maxOrigins {
		p.Origins = slices.Delete(p.Origins, 1, 2)
	}
}

// IsPending reports whether any collection has a modification that some copy may not have on disk
// yet.
func (h History) IsPending() bool {
	for _, p := range h {
		if p.Pending {
			return true
		}
	}
	return false
}

// Confirmed returns the [History] to store once all copies have persisted all changes of the
// collections' maximum TTLs. The result has no pending changes, but still records the TTLs that the
// collections were created with.
func (h History) Confirmed() History {
	confirmed := History{}
	for id, p := range h {
		if len(p.Origins) > 0 {
			confirmed[id] = past{Origins: p.Origins, Branches: p.Branches}
		}
	}
	return confirmed
}
