package repair

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file keeps copies that are known to be wrong from becoming active. A damaged copy would
// serve errors or wrong documents. A copy on a node with a wrong clock would expire documents at
// the wrong time, and delete them from all other copies. If no other copy can take over, the
// vbucket is held, because an outage can be undone and those losses can't.
//
// A replica that has had a slow clock counts as wrong until it has been compared. If clients wrote
// meanwhile, it is certain to expire their documents early.

// awaitsActive returns a hold if a failover would leave the vbucket only with copies that are known
// to be wrong. It needs no answer from any node.
func (c FailoverCase) awaitsActive() *Hold {
	active, survivors := c.Chain.Active(), lists.Exclude(c.Chain.Members(), c.FailedOver...)
	if !slices.Contains(c.FailedOver, active) || len(survivors) == 0 || c.acceptsWrongCopy() {
		return nil
	}
	rest, slow := survivors, []string(nil)
	if !c.Finding.IsDamaged(active) { // otherwise waiting gains nothing
		rest = slices.DeleteFunc(slices.Clone(rest), c.Finding.IsDamaged)
		slow = lists.Keep(rest, c.Finding.HadSlowClock)
		rest = lists.Exclude(rest, slow...)
	}
	switch {
	case len(rest) == 0 && len(slow) > 0:
		return &Hold{Why: HadSlowClock, Nodes: sorted(slow)}
	case len(rest) == 0:
		return &Hold{Why: Damaged, Nodes: sorted(survivors)}
	case len(lists.Exclude(rest, c.WrongClocks...)) == 0:
		return &Hold{Why: WrongClock, Nodes: sorted(rest)}
	}
	return nil
}

// acceptsWrongCopy reports whether there is nothing to wait for, or an operator won't wait.
func (c FailoverCase) acceptsWrongCopy() bool { return c.AllowUnsafe || c.Emptied || c.HasNoDisk }

// isForWrongCopy reports whether a vbucket is held so that no wrong copy becomes active. The hold
// may be nil.
func (h *Hold) isForWrongCopy() bool {
	return h != nil && (h.Why == Damaged || h.Why == WrongClock || h.Why == HadSlowClock)
}

// hasWrongClock reports whether a node's clock is wrong.
func (v *view) hasWrongClock(node string) bool { return slices.Contains(v.wrongClocks, node) }

// withRightClock is given the node whose copy would become active, and returns it unless its clock
// is wrong. It then returns another candidate that lacks at most the latest non-durable writes, as
// any failover may, or else a hold.
func (v *view) withRightClock(best string, candidates []string) (string, *Hold) {
	if !v.hasWrongClock(best) {
		return best, nil
	}
	others := slices.DeleteFunc(lists.Exclude(candidates, v.wrongClocks...), v.finding.IsDamaged)
	heir, hold := v.pick(others, others)
	if hold != nil {
		return best, hold
	}
	if heir != vbmap.Undefined {
		switch own, other := v.copies[heir], v.copies[best]; contains(own, other) {
		case yes:
			return heir, nil
		case unread:
			return best, v.needHistory([]string{heir, best})
		case no:
			if v.inSync(heir) && !own.Unfinished && lostTail(own, other) {
				return heir, nil
			}
		}
	}
	return best, &Hold{Why: WrongClock, Nodes: []string{best}}
}
