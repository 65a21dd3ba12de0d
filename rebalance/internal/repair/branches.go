package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// beginBranches starts a new branch (an entry in the failover log) in one active on each node that
// is about to be admitted after a clean stop. Without the new branch, a node to which nobody writes
// would have the same data and branches at its next start as at this one. It would then look as if
// the node had been given its earlier files again, so the node's copies would have to wait for the
// other nodes: see insync/unchanged.go.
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

// mayBranch reports whether the active of a decision's vbucket is a suitable copy for
// [phases.beginBranches]. Its node must need a new branch, and the vbucket must need no repair.
//
// An engine starts a branch at the last complete snapshot on disk. So the active must also have no
// changes after that snapshot, or its replicas would be rolled back.
func (p *phases) mayBranch(d Decision) bool {
	node := d.Chain.Active()
	answer := p.answers[node]
	if answer.Admits || answer.Load == "" || p.silent[node] != nil || !p.known.NeedsBranch(node) {
		return false
	}
	active := answer.Copies[d.VB]
	needsRepair := d.Hold != nil || d.Again || len(d.Actions) > 0 || p.mayStream(d)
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
