package janitor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Promote makes one node's copy the active, to settle a conflict. Nothing else may run meanwhile.
func (j *Janitor) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	held, err := j.currentHold(ctx, bucket, vb)
	if err != nil {
		return err
	}
	if !slices.Contains(candidates(held), node) {
		return &cluster.NoConflictError{Bucket: bucket, VB: vb, Node: node, Held: held}
	}
	if errors.As(held, new(*cluster.HalfBuilt)) {
		// No copy is complete, not even the one being promoted, which never finished its first
		// backfill. Documents may be gone for good, so record a possible loss.
		doc, err := j.Buckets.Get(ctx, bucket)
		if err != nil {
			return err
		}
		if err := j.Lose(ctx, doc, cluster.PossibleLoss{Since: cluster.Unwatched, VBuckets: []uint16{vb}}); err != nil {
			return err
		}
	}
	if err := j.promote(ctx, bucket, node, vb); err != nil {
		return err
	}
	j.Log.With("part", "orchestrator", "bucket", bucket).Warn("copy_promoted", "vb", vb, "node", node, "conflict", held)
	held, err = j.currentHold(ctx, bucket, vb)
	return errors.Join(err, held)
}

// PromoteKept promotes copies that were kept outside their chains because they have changes that
// the active lacks. It returns the promoted copies. No other operation may change the cluster
// meanwhile.
func (j *Janitor) PromoteKept(ctx context.Context, bucket string, request cluster.KeptPromotion) (cluster.Divergence, error) {
	if _, err := j.Buckets.Get(ctx, bucket); err != nil {
		return nil, err
	}
	report, err := j.repairNow(ctx, bucket)
	if err != nil {
		return nil, err
	}
	chosen := slices.DeleteFunc(report.KeptChanges.On(request.Node), func(c cluster.DivergedCopy) bool {
		if len(request.VBuckets) > 0 {
			return !slices.Contains(request.VBuckets, c.VB)
		}
		return c.Changes <= c.Missing
	})
	var vbs []uint16
	for _, c := range chosen {
		vbs = append(vbs, c.VB)
	}
	absent := slices.DeleteFunc(slices.Sorted(slices.Values(request.VBuckets)), func(vb uint16) bool { return slices.Contains(vbs, vb) })
	switch {
	case len(vbs) == 0 || len(absent) > 0:
		return nil, cmp.Or(errors.Join(report.Errs...),
			error(&cluster.NoKeptCopyError{Bucket: bucket, Node: request.Node, VBuckets: absent}))
	case !request.Confirm:
		return nil, &cluster.PromotionNotConfirmedError{Bucket: bucket, Copies: chosen}
	}
	if err := j.promote(ctx, bucket, request.Node, vbs...); err != nil {
		return nil, err
	}
	j.Log.With("part", "orchestrator", "bucket", bucket).Warn("kept_copies_promoted", "copies", chosen.String())
	report, err = j.repairNow(ctx, bucket)
	for _, vb := range vbs {
		err = cmp.Or(err, report.Held[vb])
	}
	return chosen, err
}

// promote makes node's copies of vbs active. Each becomes the only member of its chain.
func (j *Janitor) promote(ctx context.Context, bucket, node string, vbs ...uint16) error {
	epoch, err := j.Buckets.NextEpoch(ctx)
	if err != nil {
		return err
	}
	if err := j.Claim(ctx, bucket, epoch); err != nil {
		return err
	}
	doc, err := j.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	if _, err := j.Workers.Prepare(ctx, bucket, doc.Servers, epoch); err != nil {
		return err
	}
	token := workercmd.Token{Epoch: epoch, Owner: "promotion"}
	// Withdraw any consent to discard the copies on other nodes. The operator gave that consent
	// before this promotion, which changes what data would be lost with those copies.
	if err := j.Members.WithdrawDiscard(ctx, lists.Exclude(doc.Servers, node)); err != nil {
		return err
	}
	if err := j.Members.Change(ctx, func(d *catalog.ClusterDocument) error { d.CancelReturn(node, doc); return nil }); err != nil {
		return err
	}
	answers, err := j.Workers.Query(ctx, doc.Name, doc.Servers)
	for i := 0; i < len(vbs) && err == nil; i++ {
		err = j.activateOnly(ctx, doc, answers, vbs[i], node, token)
	}
	return errors.Join(err, j.Workers.Release(ctx, bucket, doc.Servers, token))
}

// candidates returns the nodes whose copies an operator may promote to active. The argument is the
// reason why the janitor couldn't repair the vbucket by itself.
func candidates(held error) (nodes []string) {
	if orphaned, ok := errors.AsType[*cluster.OrphanedData](held); ok {
		return orphaned.Nodes
	}
	if half, ok := errors.AsType[*cluster.HalfBuilt](held); ok {
		return half.Nodes
	}
	if conflict, ok := errors.AsType[*cluster.Conflict](held); ok {
		for _, c := range conflict.Copies {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// currentHold runs the janitor on a bucket. If the janitor leaves the given vbucket unrepaired, the
// first result is the reason. Otherwise that result is nil.
func (j *Janitor) currentHold(ctx context.Context, bucket string, vb uint16) (held, err error) {
	doc, err := j.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	if int(vb) >= len(doc.Map) {
		return nil, &cluster.NoSuchVBucketError{Bucket: bucket, VB: vb, VBuckets: len(doc.Map)}
	}
	report, err := j.repairNow(ctx, bucket)
	return report.Held[vb], err
}

func (j *Janitor) repairNow(ctx context.Context, bucket string) (cluster.JanitorBucketReport, error) {
	report, err := j.Run(ctx, Request{Reason: ReasonDemand, Mode: EnableTraffic, Buckets: []string{bucket}})
	for _, b := range report.Buckets {
		if b.Name == bucket {
			return b, err
		}
	}
	return cluster.JanitorBucketReport{}, err
}

// activateOnly makes one copy the active. It makes the others dead first, so that there are never
// more actives than before.
func (j *Janitor) activateOnly(
	ctx context.Context, doc store.BucketDoc, answers map[string]workercmd.Copies, vb uint16, node string, token workercmd.Token,
) error {
	set := func(on string, state mcbp.VBucketState, topology [][]string) error {
		_, err := j.Workers.Ask(ctx, j.Limits.Apply, doc.Name, on, workercmd.SetState{
			Token: token, VB: vb, State: state, Topology: topology,
		})
		if err != nil {
			return &cluster.NodeError{Node: on, Err: err}
		}
		return nil
	}
	for _, other := range slices.Sorted(maps.Keys(answers)) {
		if vbCopy, has := answers[other].Copies[vb]; has && other != node && vbCopy.State != mcbp.VBucketDead {
			if err := set(other, mcbp.VBucketDead, nil); err != nil {
				return err
			}
		}
	}
	chain := vbmap.Chain{node}.Aligned(len(doc.Map[vb]))
	if err := j.Buckets.UpdateChains(ctx, doc.Name, token.Epoch, store.ChainChange{VB: int(vb), Old: doc.Map[vb], New: chain}); err != nil {
		return err
	}
	if doc.Target != nil { // otherwise the target chain of the last rebalance would still affect repairs
		_, err := j.Buckets.UpdateClaimed(ctx, doc.Name, token.Epoch, func(d *store.BucketDoc) error {
			d.Target[vb] = chain
			return nil
		})
		if err != nil {
			return err
		}
	}
	if err := j.Repairer.Promoting(ctx, doc, vb, node); err != nil {
		return err
	}
	return set(node, mcbp.VBucketActive, [][]string{chain})
}
