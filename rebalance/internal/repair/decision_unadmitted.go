package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A restarted engine modifies its active copies before it is admitted: it serves deletes and
// touches, expires documents, and creates collections. If a copy has come back with less data than
// its replicas, these changes make its history diverge, so that the copy and its replicas each have
// data that the other side lacks.
//
// This is resolved as if the node were failed over and added back at once. The diverged copy is set
// to dead, its changes are saved, and the best of the other copies becomes the active. Then the
// diverged copy is deleted and rebuilt from scratch. A rollback wouldn't work: after a clean stop
// the engine starts no new branch, so no stream would detect the divergence.

// decideUnadmitted reports whether node's copy has diverged before its admission. If so, it also
// returns the decision or the hold.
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
		// The other copies may lack durable writes that the unadmitted copy has. If it is on the
		// same branch as heir, the usual rules would let a stream mix the two histories.
		return Decision{}, v.conflict(heir, node), own.UUID == other.UUID
	case own.State == mcbp.VBucketActive:
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil, true
	}
	if !v.finding.Protects(node, decision.Chain) {
		decision.Discarded = append(decision.Discarded, node)
	}
	return decision, nil, true
}

// hasFileOf reports whether heir has all the data that unadmitted loaded from its file. If so, any
// acknowledged durable write that heir lacks is missing from unadmitted too, and reporting a
// conflict would protect nothing.
func hasFileOf(heir, unadmitted Copy) bool {
	return forkSeqno(heir, unadmitted) >= max(unadmitted.Loaded, unadmitted.HighPrepared)
}
