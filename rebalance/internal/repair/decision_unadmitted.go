package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A restarted engine can modify the data of its actives while client traffic is still disabled. It
// expires documents and creates collections, and it doesn't refuse deletes or touches. If an active
// has lost data in the restart, these changes make it diverge: the active and its replicas each
// have data that the other side lacks.
//
// This file resolves that as if the node were failed over, and added back at once. The diverged
// copy is set to dead, its changes are saved, and the best of the other copies becomes the active.
// Then the diverged copy is deleted, and rebuilt from scratch.
//
// It wouldn't be enough to make the diverged copy a replica, and rely on a rollback. After a clean
// stop the engine adds no entry to the failover log, so a stream wouldn't detect that the copy has
// diverged.

// decideUnadmitted decides whether to replace an active that has diverged from the other copies
// since its engine restarted: see [Copy].Unadmitted. It returns false if the ordinary rules apply
// instead, in which case the caller must ignore the other results.
func (v *view) decideUnadmitted(node string) (_ Decision, _ *Hold, diverged bool) {
	own := v.copies[node]
	if !own.Unadmitted || !own.hasData() {
		return Decision{}, nil, false
	}
	// Find the heir: the copy that would become the active if the restarted one were empty. The two
	// have diverged if each has data that the other lacks.
	rest := *v
	rest.superseded, rest.copies = node, maps.Clone(v.copies)
	rest.copies[node] = Copy{State: mcbp.VBucketDead}
	if silent := v.silentNodes(v.servers); len(silent) > 0 && len(rest.inState(mcbp.VBucketActive)) == 0 && len(v.fastForward) > 0 {
		return Decision{}, &Hold{Why: NoAnswer, Nodes: silent}, true // a move may have made a silent node active
	}
	decision, hold := rest.decideAnswered()
	heir := decision.Chain.Active()
	if hold != nil || heir == node {
		return Decision{}, hold, hold.NeedsHistory()
	}
	other := v.copies[heir]
	lacks, exceeds := contains(own, other), contains(other, own)
	_, heirBehind := v.gaps[heir]
	switch unreadable := len(own.FailoverLog) == 0 || len(other.FailoverLog) == 0; {
	case exceeds == yes:
		return Decision{}, nil, false
	case lacks == yes && !(v.hasWrongClock(node) && v.canReplace(node, heir)):
		return Decision{}, nil, false
	case lacks == unread || exceeds == unread:
		return Decision{}, v.needHistory([]string{node, heir}), true
	case unreadable && own.UUID != other.UUID:
		return Decision{}, nil, false
	case slices.Contains(v.unsaved, node):
		return Decision{}, v.conflict(heir, node), true
	case !slices.Contains(v.replaceable, node) && (!other.Serves || heirBehind) && !hasFileOf(other, own):
		// The two copies have diverged, but replacing the restarted one could lose durable writes.
		// If they still have the same vbucket UUID, a stream wouldn't notice the divergence and
		// would mix their histories, so report a conflict. Otherwise the ordinary comparison of
		// copies is safe.
		return Decision{}, v.conflict(heir, node), own.UUID == other.UUID
	case own.State == mcbp.VBucketActive:
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil, true
	}
	if !v.finding.Protects(node, decision.Chain) {
		decision.Discarded = append(decision.Discarded, node)
	}
	return decision, nil, true
}

// canReplace reports whether the heir can replace a restarted active that is ahead of it. That is
// only done if the active's clock is wrong, because its latest changes may then be expirations.
func (v *view) canReplace(node, heir string) bool {
	isComplete := slices.Contains(v.replaceable, node) || hasFileOf(v.copies[heir], v.copies[node])
	return isComplete && !slices.Contains(v.unsaved, node) && !v.finding.IsDamaged(heir)
}

// hasFileOf reports whether a copy has everything that a restarted active loaded from disk. If so,
// replacing the restarted active loses no acknowledged durable write.
func hasFileOf(heir, unadmitted Copy) bool {
	return forkSeqno(heir, unadmitted) >= max(unadmitted.Loaded, unadmitted.HighPrepared)
}
