package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A restarted engine changes its actives even before it is admitted: it serves deletes and touches,
// expires documents, and creates collections. If such an unadmitted copy has come back with less
// data than its replicas, these changes make it diverge. The copy and its replicas then each have
// data that the other side lacks.
//
// This is resolved as if the node were failed over, and added back at once. The diverged copy is
// set to dead, its changes are saved, and the best of the other copies becomes the active. Then the
// diverged copy is deleted, and rebuilt from scratch.
//
// It wouldn't be enough to make the diverged copy a replica, and rely on a rollback. After a clean
// stop the engine starts no new branch, so a stream wouldn't detect that the copy has diverged.

// decideUnadmitted handles a node whose copy is unadmitted, and has diverged from the other copies.
// To find out whether the copy has diverged, decideUnadmitted first makes a decision as if that
// copy were empty. The active that this decision chooses is called the heir. decideUnadmitted then
// compares the unadmitted copy with the heir.
//
// If the result diverged is false, the usual rules apply to the vbucket. Otherwise the caller must
// use the returned decision or hold.
func (v *view) decideUnadmitted(node string) (_ Decision, _ *Hold, diverged bool) {
	own := v.copies[node]
	if !own.Unadmitted || !own.hasData() {
		return Decision{}, nil, false
	}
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
	case lacks == yes || exceeds == yes:
		return Decision{}, nil, false
	case lacks == unread || exceeds == unread:
		return Decision{}, v.needHistory([]string{node, heir}), true
	case unreadable && own.UUID != other.UUID:
		return Decision{}, nil, false
	case slices.Contains(v.unsaved, node):
		return Decision{}, v.conflict(heir, node), true
	case !slices.Contains(v.replaceable, node) && (!other.Serves || heirBehind) && !hasFileOf(other, own):
		// The other copies may lack durable writes that the unadmitted copy has, so the heir must
		// not replace it. If the two copies are on different branches, the usual rules can deal
		// with them. But on the same branch, those rules would let a stream mix the two histories,
		// so the vbucket is held.
		return Decision{}, v.conflict(heir, node), own.UUID == other.UUID
	case own.State == mcbp.VBucketActive:
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil, true
	}
	if !v.finding.Protects(node, decision.Chain) {
		decision.Discarded = append(decision.Discarded, node)
	}
	return decision, nil, true
}

// hasFileOf reports whether the heir has all the data that an unadmitted copy has loaded from its
// file. If it has, any acknowledged durable write that the heir lacks is missing from the
// unadmitted copy too, so holding the vbucket would protect nothing.
func hasFileOf(heir, unadmitted Copy) bool {
	return forkSeqno(heir, unadmitted) >= max(unadmitted.Loaded, unadmitted.HighPrepared)
}
