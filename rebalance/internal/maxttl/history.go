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
	// Branches is a checksum of the vbuckets' histories, as passed to [History.After] when the
	// collection's maximum TTL was last changed, or 0 if it was unknown. If the checksum differs at
	// the next change, a vbucket may have been flushed or recreated in between. That vbucket then
	// has a new creation event for the collection.
	Branches uint32 `json:"branches,omitempty"`
}

// origin is a maximum TTL that a collection's creation event may carry in some vbucket. A new copy
// learns that value first, before any later change of it.
type origin struct {
	// Limit is the own limit in seconds, 0 for no limit, or the constant [inherited].
	Limit int64 `json:"limit"`
	// Highest is the highest maximum TTL that may have applied to the collection since it moved
	// away from Limit, or 0 if it never has. It only includes settings that have since been
	// replaced, not the current one, and it never decreases.
	//
	// If Highest is above Limit, the collection must not be set to Limit again. New copies would
	// then apply that lower limit to documents that were written under the higher one.
	Highest int64 `json:"highest,omitempty"`
}

// maxOrigins is how many origins are kept for a collection. Beyond that number, the second oldest
// origin is dropped, so that the first origin and the latest ones remain.
const maxOrigins = 16

// Unknown returns a cautious history for a bucket whose history was never recorded. It takes the
// bucket's current maximum TTLs, and whether any of them has ever been raised.
//
// If so, it assumes that every collection's maximum TTL was raised, and that some vbucket copy
// hasn't received that change yet. If not, it only assumes that some copy may lack the latest
// setting of each collection that has its own maximum TTL.
func Unknown(l Limits, raised bool) History {
	h := History{}
	for id := range l.exists {
		if raised || l.own(id) != inherited {
			h[id] = past{Pending: true, Raised: raised}
		}
	}
	return h
}

// AfterRestore returns a cautious version of a history that comes from an outdated store, such as a
// restored backup. The argument has the maximum TTLs from that same store.
//
// Any of them may have been raised since the backup was made. So the result assumes two things
// about every collection:
//   - Its maximum TTL was raised, and some vbucket copy hasn't received that change yet.
//   - Its DCP creation event may carry the maximum TTL from the backup: see [origin].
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

// ceiling returns the highest maximum TTL that can apply to a collection with the given setting,
// whatever the bucket's maximum TTL is. For an explicit limit, that is the limit itself. It is
// [Unlimited] if the collection is exempt, or if it inherits from the bucket, which might have no
// limit.
func ceiling(own int64) int64 { return Limits{}.resolve(own) }

// Check returns an error if changing the maximum TTLs from the first set to the second would make
// new copies expire documents too early. It enforces rules 3 and 4 of the package documentation:
//   - A collection must not return to the limit that it was created with, after it has had a higher
//     one.
//   - The default collection must not have a higher limit than the bucket.
//
// If the second rule is already violated, Check only refuses an edit that leaves it violated and
// could make matters worse, by lowering the bucket's limit or changing the default collection's.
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

// unusedAbove returns the lowest maximum TTL above the given one that none of the collection's
// creation events can carry. That value is safe to suggest to the operator.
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

// leave updates the collection's history when its maximum TTL is about to change. It takes the old
// maximum TTL, and the checksum described at [History.After].
//
// The old value is added to p.Origins if some vbucket's creation event for the collection may carry
// it. That is the case at the collection's first change. It is also the case if a vbucket may have
// been flushed or recreated since the previous change, because the checksum differs or is unknown.
//
// In all other entries of p.Origins, leave raises [origin].Highest to cover the old value.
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
