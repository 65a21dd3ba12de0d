package maxttl

import (
	"errors"
	"fmt"
	"slices"
)

// History has what the next edit must know about earlier ones, by collection ID. It lacks the
// collections that were never modified. Its JSON is stored.
type History map[uint32]past

type past struct {
	// Pending means that some copy may lack a modification, and Raised that this may be a raise.
	Pending bool `json:"pending,omitempty"`
	Raised  bool `json:"raised,omitempty"`
	// Origins are the limits that a creation event may have. There can be several, because a
	// vbucket that is flushed or recreated gets new events.
	Origins []origin `json:"origins,omitempty"`
	// Branches is as it was last passed to [History.After].
	Branches uint32 `json:"branches,omitempty"`
}

type origin struct {
	Limit int64 `json:"limit"`
	// Highest is the highest of the other limits that the collection has had since.
	Highest int64 `json:"highest,omitempty"`
}

// maxOrigins bounds a collection's history. The first origin and the latest ones are kept.
const maxOrigins = 16

// Unknown returns the history to assume if none was recorded. raised means that some limit has been
// raised at some time.
func Unknown(l Limits, raised bool) History {
	h := History{}
	for id := range l.exists {
		if raised || l.own(id) != inherited {
			h[id] = past{Pending: true, Raised: raised}
		}
	}
	return h
}

// AfterRestore returns the history to assume if h and l are from an older copy of the store. Each
// collection may have been raised since, so its limit in l may be an origin, and some copies may
// still lack the raise.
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

// ceiling returns the highest effective limit that an own limit can stand for, whatever the
// bucket's.
func ceiling(own int64) int64 { return Limits{}.resolve(own) }

// Check refuses an edit after which new copies would shorten the lives of documents, or of more
// documents than before.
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

func (p past) unusedAbove(limit int64) int64 {
	for {
		limit++
		if !slices.ContainsFunc(p.Origins, func(o origin) bool { return o.Limit == limit }) {
			return limit
		}
	}
}

// MustWait reports whether all copies must have the earlier modifications on disk before next takes
// effect: because it would replace a raise in their streams, or because they would apply the
// bucket's new limit in place of a collection's higher one.
func (h History) MustWait(now, next Limits) bool {
	bucket := next.resolve(inherited)
	for id, p := range h {
		if p.Pending && bucket < now.resolve(inherited) && bucket < next.Effective(id) {
			return true
		}
	}
	return slices.ContainsFunc(now.Modified(next), func(id uint32) bool { return h[id].Raised })
}

// After returns the history to store before an edit is made. It is also valid if the edit fails.
// branches is a checksum that changes whenever a vbucket begins anew, or 0 if that is unknown.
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

// leave records the limit that the collection has had since its last modification.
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

// IsPending reports whether some copy may lack a modification.
func (h History) IsPending() bool {
	for _, p := range h {
		if p.Pending {
			return true
		}
	}
	return false
}

// Confirmed returns the history once all copies have all modifications on disk.
func (h History) Confirmed() History {
	confirmed := History{}
	for id, p := range h {
		if len(p.Origins) > 0 {
			confirmed[id] = past{Origins: p.Origins, Branches: p.Branches}
		}
	}
	return confirmed
}
