package maxttl

import (
	"errors"
	"fmt"
	"slices"
)

// History records the earlier modifications of a bucket's collections, as far as they are needed to
// decide whether the next edit of a limit is safe. Its keys are collection IDs. A collection that
// is known never to have been modified has no entry.
//
// A History is stored as JSON. Its methods don't modify it, but return a new History.
type History map[uint32]past

// past is the history of one collection.
type past struct {
	// Pending means that some copy may not have the collection's latest modification on disk. It is
	// set before a modification is made, and only [History.Confirmed] clears it.
	Pending bool `json:"pending,omitempty"`
	// Raised means that one of the pending modifications may be a raise. While it is set, the next
	// modification of the collection has to wait: see [History.MustWait].
	//
	// Invariant: Raised implies Pending.
	Raised bool `json:"raised,omitempty"`
	// Origins lists the maximum TTLs that the collection's creation event may carry in some
	// vbucket, oldest first. The first is normally the value that the collection was created with.
	// There can be more, because a vbucket that is flushed or recreated gets a new creation event,
	// with the value of that moment.
	//
	// Invariant: no two origins have the same Limit, and there are at most [maxOrigins]. The
	// default collection has no origins, because it has no creation event.
	Origins []origin `json:"origins,omitempty"`
	// Branches serves to detect whether a vbucket was flushed or recreated, and so got a new
	// creation event for the collection. It is the checksum of the vbuckets' histories that was
	// passed to [History.After] when the collection's maximum TTL was last changed, or 0 if that
	// was unknown. A different checksum at the next change means that this may have happened in
	// between.
	Branches uint32 `json:"branches,omitempty"`
}

// origin is a maximum TTL that a collection's creation event may carry in some vbucket. A new copy
// learns that value first, before any later change of it.
type origin struct {
	// Limit is the own limit in seconds, 0 for no limit, or the constant [inherited].
	Limit int64 `json:"limit"`
	// Highest says whether the collection may go back to the maximum TTL in the field Limit. It
	// must not if Highest is above that limit, because new copies would then apply the lower limit
	// to documents that were written under the higher one.
	//
	// Highest is the highest maximum TTL that may have applied to the collection under any other
	// setting since this origin, or 0 if there was no other setting. A setting is only counted once
	// it has been replaced, so the current one is left out. The value never decreases.
	Highest int64 `json:"highest,omitempty"`
}

// maxOrigins is how many origins are kept for a collection. Beyond that number, the second oldest
// origin is dropped, so that the first origin and the latest ones remain.
const maxOrigins = 16

// Unknown returns a cautious history for a bucket whose history was never recorded. The argument l
// has the bucket's current maximum TTLs, and the argument raised says whether any of them has ever
// been raised.
//
// If one has, the result assumes that every collection has had a raise that some copy may still
// lack. Otherwise it only assumes that some copy may lack the latest setting of each collection
// that has a maximum TTL of its own.
func Unknown(l Limits, raised bool) History {
	h := History{}
	for id := range l.exists {
		if raised || l.own(id) != inherited {
			h[id] = past{Pending: true, Raised: raised}
		}
	}
	return h
}

// AfterRestore returns the history to assume if h and l come from an older copy of the store, such
// as a restored backup. The maximum TTL of any collection may have been raised since that copy was
// made. So the result assumes that every collection has had a raise that some vbucket copy may
// still lack. It also assumes that the collection's creation event may carry the value in l: see
// [origin].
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

// ceiling takes a collection's own limit, and returns the highest effective limit that the
// collection could have with it. That is the own limit itself, or [Unlimited] if the collection is
// exempt from limits. It is also Unlimited if the collection inherits the bucket's limit, since the
// bucket might have none.
func ceiling(own int64) int64 { return Limits{}.resolve(own) }

// Check returns an error if an edit would make new copies expire documents too early. The argument
// now has the limits before the edit, and the argument next has the limits after it. Check enforces
// rules 3 and 4 of the package documentation.
//
// If the default collection already has a higher limit than the bucket, Check only refuses the
// edits that could make that worse: those that lower the bucket's limit or modify the default
// collection, and still leave the default collection with the higher limit.
func (h History) Check(now, next Limits) error {
	modified := now.Modified(next)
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

// unusedAbove returns the lowest value above limit that is not an origin, and so is safe to suggest
// to the operator.
func (p past) unusedAbove(limit int64) int64 {
	for {
		limit++
		if !slices.ContainsFunc(p.Origins, func(o origin) bool { return o.Limit == limit }) {
			return limit
		}
	}
}

// MustWait reports whether an edit of the maximum TTLs has to wait until all copies have the
// earlier edits on disk. The arguments now and next have the limits before and after the edit.
// There are two reasons to wait:
//   - The edit changes the limit of a collection whose earlier raise may not have reached all
//     copies. The new change would replace the raise in the DCP streams, so a copy that lags would
//     never apply the raise.
//   - The edit lowers the bucket's limit below that of a collection whose last change may not have
//     reached all copies. In a copy that lacks that change, the collection may still inherit the
//     bucket's limit, and would get the new, lower one.
func (h History) MustWait(now, next Limits) bool {
	bucket := next.resolve(inherited)
	for id, p := range h {
		if p.Pending && bucket < now.resolve(inherited) && bucket < next.Effective(id) {
			return true
		}
	}
	return slices.ContainsFunc(now.Modified(next), func(id uint32) bool { return h[id].Raised })
}

// After returns the history that results from an edit, which is described by the first two
// arguments as for [History.Check]. The caller stores the result before making the edit. The result
// is also valid if the edit then fails, because it only records what may have happened.
//
// The argument branches is a checksum of the vbuckets' histories. It must change whenever a vbucket
// is flushed or recreated. Pass 0 if it is unknown.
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

// leave records that the collection's maximum TTL is being changed. The argument own is the old
// value, and the argument branches is as for [History.After].
//
// The old value is added to p.Origins if a vbucket may have written the collection's creation event
// while that value was in force. That is so at the collection's first change, and whenever branches
// is unknown or differs from its value at the previous change. For all the other origins, the old
// value counts towards [origin].Highest.
func (p *past) leave(own int64, branches uint32) {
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

// Confirmed returns the history to store once all copies are known to have all modifications on
// disk. Nothing is pending in the result. The origins remain, because the creation events still
// carry them.
func (h History) Confirmed() History {
	confirmed := History{}
	for id, p := range h {
		if len(p.Origins) > 0 {
			confirmed[id] = past{Origins: p.Origins, Branches: p.Branches}
		}
	}
	return confirmed
}
