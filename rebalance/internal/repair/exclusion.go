package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// exclude removes long-unresponsive replicas from the replication topology, and adds back those
// that have returned: see [insync.Tracker.NextTopology].
//
// It only handles the vbuckets that are waiting for a replica to answer. The others get their
// topology from their [Decision].
func (p *phases) exclude(ctx context.Context) {
	states, excluded := map[string][]workercmd.CopyState{}, map[string][]insync.Key{}
	if !p.check(p.track(ctx, p.doc, func(t *insync.Tracker) {
		for _, d := range p.decisions {
			if !p.awaitsReplica(d) {
				continue
			}
			if topology, node, ok := t.NextTopology(p.asked, d.VB, d.Chain, p.answers); ok {
				active, state := d.Chain.Active(), workercmd.CopyState{VB: d.VB, State: mcbp.VBucketActive, Topology: [][]string{topology}}
				t.Reinstate(d.VB, state.Topology)
				states[active] = append(states[active], state)
				if node != "" {
					excluded[active] = append(excluded[active], insync.Key{VB: d.VB, Node: node})
				}
			}
		}
	})) {
		return
	}
	done, _ := p.each(slices.Sorted(maps.Keys(states)), "excluding replicas", func(node string) error {
		return p.send(ctx, p.Limits.Apply, node, workercmd.ApplyStates{
			Token: p.tokenFor(node), Retain: p.retained[node], States: states[node],
		})
	})
	for _, node := range done {
		p.result.States += len(states[node])
		p.log("janitor").Info("topologies_set", "node", node, "vbuckets", len(states[node]), "replicas_fenced", len(excluded[node]))
		p.check(p.track(ctx, p.doc, func(t *insync.Tracker) {
			for _, replica := range excluded[node] {
				t.Excluding(replica, p.now())
			}
		}))
	}
}

// awaitsReplica reports whether a vbucket's active is serving clients, and only an unresponsive
// replica prevents the vbucket's repair. If so, the caller may set the active's topology.
func (p *phases) awaitsReplica(d Decision) bool {
	active := d.Chain.Active()
	// Return false if the vbucket may have been moving. Setting a topology also makes a copy
	// active, and so could revive an old active that a takeover has just set to dead.
	if d.Hold == nil || d.Hold.Why != NoAnswer || (p.doc.Target != nil && !p.doc.Target[d.VB].Equal(d.Chain)) {
		return false
	}
	for node, answer := range p.answers {
		if (answer.Copies[d.VB].State == mcbp.VBucketActive) != (node == active) {
			return false
		}
	}
	return p.answers[active].Admits && p.broken[active] == nil && p.silent[active] == nil
}

// streamsToExcluded reports whether any [Decision] has a stream to a replica that was removed from
// its active's topology for being unresponsive. Once the stream is open, repeating the repair can
// add the replica back.
func (p *phases) streamsToExcluded() bool {
	return slices.ContainsFunc(p.decisions, func(d Decision) bool {
		return slices.ContainsFunc(d.Streams, func(s vbmap.Stream) bool { return p.known.Gaps(d.VB, d.Chain)[s.Consumer].Excluded })
	})
}
