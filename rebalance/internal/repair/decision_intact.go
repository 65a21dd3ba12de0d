package repair

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted active normally waits for all copies of its chain, because a silent copy may have
// writes that the active has lost. But after a clean stop the active has every write, whatever the
// silent copies have. Making it wait would keep a whole bucket offline if one machine fails to
// boot.
//
// So such an active serves again as soon as one replica has answered, and no copy that answers
// shows anything against it. The vbucket is then in the same state as if its replica had gone
// silent while the active was serving.

// canResume reports whether the map's active is closed to clients, and may be opened without
// hearing from every server.
func (v *view) canResume() bool {
	own := v.copies[v.chain.Active()]
	// An earlier repair that couldn't decide has set the restarted active to dead. Any other dead
	// copy may be left from a takeover, whose new active is silent.
	isClosed := (own.State == mcbp.VBucketActive && !own.Serves) || (own.State == mcbp.VBucketDead && own.Unadmitted)
	// A move may have made a silent copy active.
	wasMoving := len(v.fastForward) > 0 && !v.fastForward.Equal(v.chain)
	return own.Intact && isClosed && !wasMoving && slices.ContainsFunc(v.chain.Replicas(), v.isWitness)
}

// isWitness reports whether a replica has answered, and has followed its active until about the
// time of the stop.
//
// The proof of a clean stop misses a file that somebody has replaced with an older one, and the map
// may come from an outdated store. Only a comparison with another copy reveals those.
func (v *view) isWitness(node string) bool {
	return v.copies[node].State == mcbp.VBucketReplica && !v.copies[node].isHalfBuilt() && !v.gaps[node].Excluded
}

// decideResumed returns the decision that opens an intact active to clients although some servers
// are silent. It returns false if the vbucket has to wait for them.
func (v *view) decideResumed() (_ Decision, _ *Hold, ok bool) {
	if !v.canResume() {
		return Decision{}, nil, false
	}
	answering := *v
	answering.unneeded = v.servers
	full, hold := answering.decide(nil)
	if hold != nil || full.demotes() || !full.Chain.Equal(v.chain) {
		return Decision{}, hold, hold.NeedsHistory()
	}
	// Delete nothing, and leave the silent replicas without streams, until all copies have been
	// compared.
	silent := v.silentNodes(v.servers)
	return Decision{
		Chain:   full.Chain,
		Actions: slices.DeleteFunc(full.Actions, func(a Action) bool { return a.State == mcbp.VBucketMissing }),
		Streams: slices.DeleteFunc(full.Streams, func(s vbmap.Stream) bool { return slices.Contains(silent, s.Consumer) }),
		Silent:  silent,
	}, nil, true
}
