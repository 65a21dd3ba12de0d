package repair

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file protects the durable writes of the level "majority and persist active" just after a
// move. Until the new active's next flush, such a write may be on no disk but the old active's.

// hasOnlyPersistedWrite reports whether a node's copy may be an old active with a durable write
// that the new active has yet to persist.
func (v *view) hasOnlyPersistedWrite(node, active string) bool {
	old, heir := v.copies[node], v.copies[active]
	return old.State == mcbp.VBucketDead && heir.Unpersisted > 0 && old.HighPrepared > heir.HighSeqno-heir.Unpersisted
}

// decideDropped handles a crash of a vbucket's whole new chain just after a move. The old active
// has left the chain, but may be the only copy that had persisted a durable write.
//
// If that dead copy has all the data of all others, it becomes a replica, so that the next decision
// can promote it like a copy that a move was building. The result ok is false if there is no such
// copy.
func (v *view) decideDropped() (_ Decision, _ *Hold, ok bool) {
	// An active that has been admitted may have served clients without those writes.
	isAdmitted := func(node string) bool { return !v.copies[node].Unadmitted }
	members := v.withData(v.members())
	if len(v.fastForward) == 0 || len(members) == 0 || slices.ContainsFunc(v.inState(mcbp.VBucketActive), isAdmitted) {
		return Decision{}, nil, false
	}
	// The copies of nodes that were failed over are outside the chain for another reason.
	others := slices.Concat(v.members(), v.replaced, v.reserved, v.discard)
	dropped := v.withData(lists.Exclude(v.inState(mcbp.VBucketDead), others...))
	best, hold := v.pick(dropped, v.withData(v.servers))
	hasItsDurableWrites := func(member string) bool { return !lacksDurable(v.copies[member], v.copies[best]) }
	if best == vbmap.Undefined || slices.ContainsFunc(members, hasItsDurableWrites) {
		return Decision{}, hold, hold != nil
	}
	return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: best, State: mcbp.VBucketReplica}}}, nil, true
}
