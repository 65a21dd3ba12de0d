package repair

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// An active counts every node in its topology toward the majority of a durable write, whether or not the manager can reach that node. So a
// silent replica may have writes that no other replica has, and a failover needs it. To do without it, the janitor fences it:
//
//  1. It empties the replica's slot in the active's topology. The map keeps the replica.
//  2. It reads the active's seqno, and waits until all other replicas have reached it.
//  3. It stores [Gap].Fenced. Only from then on do failovers leave the replica out.
//
// A fence is revoked in the store before a topology names the replica again. All fences of a bucket are void once anything but this package has
// claimed the bucket, such as a rebalance or a manager of an older release, because that may have set any topology.

// fenceAfter is how long a replica must be silent before it is fenced.
const fenceAfter = 10 * time.Second

// pendingFence is a fence between steps 1 and 3. It is not stored: the next manager starts over.
type pendingFence struct {
	// set is when the active confirmed the topology. seqno is what the active had after that, if read is true.
	set   time.Time
	seqno uint64
	read  bool
}

// topologyOf returns a chain with the slots of fenced replicas emptied.
func topologyOf(chain vbmap.Chain, fenced func(node string) bool) vbmap.Chain {
	topology := chain.Clone()
	for i, node := range topology {
		if i > 0 && fenced(node) {
			topology[i] = vbmap.Undefined
		}
	}
	return topology
}

// counts reports whether a node's confirmations count under a topology.
func counts(topology [][]string, node string) bool {
	return slices.ContainsFunc(topology, func(chain []string) bool { return slices.Contains(chain, node) })
}

// durable reports whether a topology allows durable writes.
func durable(topology ...[]string) bool {
	return len(topology) > 0 && !slices.ContainsFunc(topology, func(chain []string) bool {
		return !Majority(len(vbmap.Chain(chain).Members()), len(chain))
	})
}

// fenceHolds reports whether a copy that was fenced still is. A replica that streams from its active again is about to be counted again.
func (l *gapLook) fenceHolds(c seenCopy) bool {
	active := l.answers[c.chain.Active()].Copies[c.vb]
	return !c.fed && (active.State != mcbp.VBucketActive || !counts(active.Topology, c.node))
}

// proveFences takes pending fences through steps 2 and 3. It needs the gaps of this look.
func (l *gapLook) proveFences(chains vbmap.Map) {
	for key, pending := range l.last.pending {
		chain := chains[key.vb]
		source := l.answers[chain.Active()]
		active := source.Copies[key.vb]
		gap, incomplete := l.gaps[key]
		switch {
		case l.now.Before(pending.set): // the answers are older than the fence
			continue
		case !incomplete || !source.Admits || active.State != mcbp.VBucketActive || counts(active.Topology, key.node) ||
			l.gaps.state(copyKey{key.vb, chain.Active()}) != inSync:
			delete(l.last.pending, key)
			continue
		case !pending.read:
			pending.seqno, pending.read = active.HighSeqno, true
			l.last.pending[key] = pending
		}
		if all(chain.Without(key.node).Replicas(), func(node string) bool {
			return l.answers[node].Streams[key.vb] == chain.Active() && l.answers[node].Copies[key.vb].Complete >= pending.seqno
		}) {
			gap.Fenced = true
			l.gaps[key] = gap
			delete(l.last.pending, key)
		}
	}
}

// revoke ends the fences of the nodes that a topology names.
func (g *Gaps) revoke(vb uint16, topology [][]string) (changed bool) {
	for _, node := range slices.Concat(topology...) {
		key := copyKey{vb, node}
		delete(g.pending, key)
		if gap := g.of[key]; gap.Fenced {
			gap.Fenced, changed = false, true
			g.of[key] = gap
		}
	}
	return changed
}

// voidFences drops all fences if the bucket's epoch shows that they may have been lifted behind our back.
func (g *Gaps) voidFences(epoch uint64) {
	if epoch <= g.epoch {
		return
	}
	clear(g.pending)
	for key, gap := range g.of {
		gap.Fenced = false
		g.of[key] = gap
	}
	g.epoch = epoch
}

// keepFences records that a run of this package is about to claim the bucket, so that its epoch leaves the fences valid.
func (g *Gaps) keepFences(epoch uint64) (changed bool) {
	g.epoch = max(g.epoch, epoch)
	return slices.ContainsFunc(slices.Collect(maps.Values(g.of)), func(gap Gap) bool { return gap.Fenced })
}

// nextTopology returns the topology for the serving active of a vbucket that can't be repaired, and the replica that it newly fences, if any.
// ok is false if nothing has to be set.
func (g *Gaps) nextTopology(now time.Time, vb uint16, chain vbmap.Chain, answers map[string]workercmd.Copies) (topology vbmap.Chain, fences string, ok bool) {
	current := answers[chain.Active()].Copies[vb].Topology
	follows := func(node string) bool { return answers[node].Streams[vb] == chain.Active() }
	// Beside a replica that lags, a fence could not be proved, and would make durable writes wait for that replica.
	keepsUp := func(node string) bool { return follows(node) && g.of.state(copyKey{vb, node}) == inSync }
	topology = topologyOf(chain, func(node string) bool {
		_, pending := g.pending[copyKey{vb, node}]
		return g.of[copyKey{vb, node}].Fenced || pending && !follows(node) && all(chain.Without(node).Replicas(), keepsUp)
	})
	for _, node := range topology.Replicas() {
		since, silent := g.unanswered[node]
		without := topologyOf(topology, func(other string) bool { return other == node })
		if silent && now.Sub(since) >= fenceAfter && durable(without) && all(without.Replicas(), keepsUp) {
			return without, node, true
		}
	}
	// Engine 8.0.1 may abort acknowledged writes when a topology loses its majority, so a fence never causes that.
	return topology, "", durable(topology) && !slices.EqualFunc(current, [][]string{topology}, slices.Equal)
}

// fence sets and lifts the fences of vbuckets that wait for a silent node. Other vbuckets get their topology with their repair.
func (p *phases) fence(ctx context.Context) {
	states, fenced := map[string][]workercmd.CopyState{}, map[string][]copyKey{}
	err := p.withGaps(ctx, p.doc, func(g *Gaps) (changed bool) {
		for _, d := range p.decisions {
			if !g.used || !p.awaitsReplica(d) {
				continue
			}
			topology, node, ok := g.nextTopology(p.asked, d.VB, d.Chain, p.answers)
			if !ok {
				continue
			}
			active, state := d.Chain.Active(), workercmd.CopyState{VB: d.VB, State: mcbp.VBucketActive, Topology: [][]string{topology}}
			changed, states[active] = g.revoke(d.VB, state.Topology) || changed, append(states[active], state)
			if node != "" {
				fenced[active] = append(fenced[active], copyKey{d.VB, node})
			}
		}
		return changed
	})
	if err != nil {
		p.failed(err)
		return
	}
	done, _ := p.ask(ctx, p.Limits.Apply, slices.Sorted(maps.Keys(states)), "fencing replicas", func(node string) workercmd.Command {
		return workercmd.ApplyStates{Token: p.token, Retain: p.retained[node], States: states[node]}
	})
	for _, node := range done {
		p.result.States += len(states[node])
		p.log("janitor").Info("topologies_set", "node", node, "vbuckets", len(states[node]), "replicas_fenced", len(fenced[node]))
		if err := p.withGaps(ctx, p.doc, func(g *Gaps) bool {
			for _, key := range fenced[node] {
				g.pending[key] = pendingFence{set: p.now().UTC().Round(0)}
			}
			return false
		}); err != nil {
			p.failed(err)
		}
	}
}

// awaitsReplica reports whether a vbucket only waits for a silent replica. No move may have been under way, because a takeover could still make the
// active dead, and setting its topology would revive it.
func (p *phases) awaitsReplica(d Decision) bool {
	active := d.Chain.Active()
	if d.Hold == nil || d.Hold.Why != NoAnswer || p.doc.Target != nil && !p.doc.Target[d.VB].Equal(d.Chain) {
		return false
	}
	for node, answer := range p.answers {
		if (answer.Copies[d.VB].State == mcbp.VBucketActive) != (node == active) {
			return false
		}
	}
	return p.answers[active].Admits && p.broken[active] == nil && p.silent[active] == nil
}

// liftsFence reports whether this round has opened the stream of a fenced replica, so that the next round can lift the fence.
func (p *phases) liftsFence() bool {
	return slices.ContainsFunc(p.decisions, func(d Decision) bool {
		return slices.ContainsFunc(d.Streams, func(s vbmap.Stream) bool { return p.gaps[copyKey{d.VB, s.Consumer}].Fenced })
	})
}
