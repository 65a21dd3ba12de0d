package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A restarted engine changes its actives even before the manager lets clients in: it serves deletes
// and touches, expires documents, and creates collections. Such an active is called unadmitted
// until it has been compared with the other copies. If it has come back with less data than its
// replicas, these changes make it diverge: the active and its replicas then each have data that the
// other side lacks.
//
// This file resolves that as if the node were failed over, and added back at once. The diverged
// copy is set to dead, its changes are saved, and the best of the other copies becomes the active.
// Then the diverged copy is deleted, and rebuilt from scratch.
//
// It wouldn't be enough to make the diverged copy a replica, and rely on a rollback. After a clean
// stop the engine adds no entry to the failover log, so a stream wouldn't detect that the copy has
// diverged.

// decideUnadmitted checks whether the given node's copy is a restarted active (see
// [Copy].Unadmitted) that has diverged from the other copies. If so, it returns true, and the
// caller must use the returned decision or [Hold]. Otherwise the caller must decide by the usual
// rules.
//
// For the check, it works out which copy would become the active if the restarted one were empty.
// The code calls that copy the heir. The restarted copy has diverged if each of the two has data
// that the other lacks.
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
		// The restarted copy can't be replaced, because it may have durable writes that the other
		// copies lack.
		//
		// If it has the same vbucket UUID as its would-be replacement, report a conflict. A stream
		// between the two copies wouldn't notice that they have diverged, and would mix their
		// histories. If the UUIDs differ, there is no such danger, so return false and let the
		// usual rules decide.
		return Decision{}, v.conflict(heir, node), own.UUID == other.UUID
	case own.State == mcbp.VBucketActive:
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil, true
	}
	if !v.finding.Protects(node, decision.Chain) {
		decision.Discarded = append(decision.Discarded, node)
	}
	return decision, nil, true
}

// hasFileOf reports whether the first copy has everything that the second, a restarted active, has
// loaded from its file.
//
// If so, the first copy can safely replace the restarted one. Any acknowledged durable write that
// it lacks is missing from the restarted copy too, so keeping that copy would save nothing.
func hasFileOf(heir, unadmitted Copy) bool {
	return forkSeqno(heir, unadmitted) >= max(unadmitted.Loaded, unadmitted.HighPrepared)
}
