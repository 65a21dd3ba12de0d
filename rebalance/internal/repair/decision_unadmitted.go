package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A restarted engine changes its actives before it is admitted: it serves deletes and touches, and
// lets documents expire. If a copy has come back with less than its replicas have, these changes
// give it a history of its own, and neither side has the data of the other.
//
// That is settled like a failover with an immediate return. The copy is made dead, its changes are
// saved, and the best of the others becomes the active. Then the copy is deleted and built from
// scratch. A rollback wouldn't do: after a clean stop the engine begins no new branch, so no stream
// would notice the difference.

// decideUnadmitted reports whether a node's copy has diverged in that way, and then decides.
func (v *view) decideUnadmitted(node string) (_ Decision, _ *Hold, diverged bool) {
	own := v.copies[node]
	if !own.Unadmitted || !own.hasData() {
		return Decision{}, nil, false
	}
	rest := *v
	rest.superseded, rest.copies = node, maps.Clone(v.copies)
	rest.copies[node] = Copy{State: mcbp.VBucketDead}
	if silent := v.silentNodes(v.servers); len(silent) > 0 && len(rest.inState(mcbp.VBucketActive)) == 0 && len(v.fastForward) > 0 {
		return Decision{}, &Hold{Why: NoAnswer, Nodes: silent}, true // a move may have made one of them active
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
	case lacks == yes || exceeds == yes:
		return Decision{}, nil, false
	case lacks == unread || exceeds == unread:
		return Decision{}, v.needHistory([]string{node, heir}), true
	case unreadable && own.UUID != other.UUID:
		return Decision{}, nil, false
	case slices.Contains(v.unsaved, node):
		return Decision{}, v.conflict(heir, node), true
	case !slices.Contains(v.replaceable, node) && (!other.Serves || heirBehind) && !hasFileOf(other, own):
		// The others may lack durable writes that the copy has. On one branch, the usual rules
		// would let a stream mix the two histories.
		return Decision{}, v.conflict(heir, node), own.UUID == other.UUID
	case own.State == mcbp.VBucketActive:
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil, true
	}
	decision.Discarded = append(decision.Discarded, node)
	return decision, nil, true
}

// hasFileOf reports whether heir has all that an unadmitted copy had in its file. If heir lacks an
// acknowledged durable write, so does that copy, and a conflict would protect nothing.
func hasFileOf(heir, unadmitted Copy) bool {
	return forkSeqno(heir, unadmitted) >= max(unadmitted.Loaded, unadmitted.HighPrepared)
}
