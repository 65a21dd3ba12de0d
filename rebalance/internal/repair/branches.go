package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// beginBranches leaves a marker in the files of each node that has restarted after a clean stop,
// before the node serves clients again. The marker is a new entry (a branch) in the failover log of
// one of the node's actives.
//
// At the node's next restart, the marker proves that its files are the latest ones. Without it, a
// node that got no writes in between would come back with exactly the same data and logs as this
// time, just as if somebody had put its earlier files back. Its copies would then have to be
// compared with the other nodes' copies before they could be trusted: see insync/unchanged.go.
func (p *phases) beginBranches(ctx context.Context) {
	chosen := map[string]uint16{}
	for _, d := range p.decisions {
		if p.mayBranch(d) {
			chosen[d.Chain.Active()] = d.VB
		}
	}
	_, failed := p.each(slices.Sorted(maps.Keys(chosen)), "starting a new branch", func(node string) error {
		return p.branchOn(ctx, node, chosen[node])
	})
	maps.Copy(p.broken, failed)
}

// mayBranch reports whether a decision's active is a suitable copy for [phases.beginBranches] to
// add a failover log entry to. It is if all of these are true:
//   - The active's node has restarted, and still needs such an entry.
//   - The vbucket needs no repair.
//   - All of the active's changes are in complete snapshots on disk. The engine starts the new
//     entry at the end of the last such snapshot, so replicas with later changes would be rolled
//     back.
func (p *phases) mayBranch(d Decision) bool {
	node := d.Chain.Active()
	answer := p.answers[node]
	if answer.Admits || answer.Load == "" || p.silent[node] != nil || !p.known.NeedsBranch(node) {
		return false
	}
	active := answer.Copies[d.VB]
	needsRepair := d.Hold != nil || d.Again || len(d.Actions) > 0 || p.mustSkip(d)
	return !needsRepair && len(d.Chain) > 1 && min(active.Complete, active.Persisted) == active.HighSeqno
}

// branchOn makes a copy dead and active again, which adds an entry to its failover log.
func (p *phases) branchOn(ctx context.Context, node string, vb uint16) error {
	for _, state := range []workercmd.CopyState{
		{VB: vb, State: mcbp.VBucketDead},
		{VB: vb, State: mcbp.VBucketActive, Topology: p.answers[node].Copies[vb].Topology},
	} {
		command := workercmd.ApplyStates{Token: p.tokenFor(node), Retain: p.retained[node], States: []workercmd.CopyState{state}}
		if err := p.send(ctx, p.Limits.Apply, node, command); err != nil {
			return err
		}
	}
	answer, err := ask[workercmd.Copies](ctx, p.run, node, workercmd.Query{})
	if err != nil {
		return err
	}
	return p.track(ctx, p.doc, func(t *insync.Tracker) { t.NoteBranch(node, answer) })
}
