package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// beginBranches adds a failover log entry (a branch) to one active of each node that has restarted
// after a clean stop. It runs before the node serves clients again.
//
// The entry is a marker. If it is missing at the next restart, someone has restored older data
// files: see insync/unchanged.go.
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

// mayBranch reports whether a vbucket's active needs a new failover log entry from
// [phases.beginBranches], and can safely get one.
//
// All of the active's changes must be in complete snapshots on disk. The entry starts at the end of
// the last such snapshot, so replicas with later changes would be rolled back.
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
