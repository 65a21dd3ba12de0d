package janitor

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/agentcmd"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Promote makes one node's copy the active, to settle a conflict. Nothing else may run meanwhile.
func (j *Janitor) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	held, err := j.heldNow(ctx, bucket, vb)
	if err != nil {
		return err
	}
	if !slices.Contains(candidates(held), node) {
		return &cluster.NoConflictError{Bucket: bucket, VB: vb, Node: node, Held: held}
	}
	epoch, err := j.Buckets.NextEpoch(ctx)
	if err != nil {
		return err
	}
	if err := j.Buckets.Claim(ctx, bucket, epoch); err != nil {
		return err
	}
	doc, err := j.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	if _, err := j.Agents.Prepare(ctx, bucket, doc.Servers, epoch); err != nil {
		return err
	}
	token := agentcmd.Token{Epoch: epoch, Owner: "promotion"}
	// Users have not been told yet what would be lost with the other copies, so they have not agreed to it.
	if err := j.Members.WithdrawDiscard(ctx, lists.Exclude(doc.Servers, node)); err != nil {
		return err
	}
	err = j.activateOnly(ctx, doc, vb, node, token)
	if err := errors.Join(err, j.Agents.Release(ctx, bucket, doc.Servers, token)); err != nil {
		return err
	}
	j.Logs.Part("orchestrator", "bucket", bucket).Warn("copy_promoted", "vb", vb, "node", node, "conflict", held)
	held, err = j.heldNow(ctx, bucket, vb)
	return errors.Join(err, held)
}

// candidates returns the nodes among whose copies an operator has to choose.
func candidates(held error) (nodes []string) {
	var orphaned *cluster.OrphanedData
	if errors.As(held, &orphaned) {
		return orphaned.Nodes
	}
	var conflict *cluster.Conflict
	if errors.As(held, &conflict) {
		for _, c := range conflict.Copies {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// heldNow runs the janitor on a bucket, and returns why it leaves a vbucket alone.
func (j *Janitor) heldNow(ctx context.Context, bucket string, vb uint16) (held, err error) {
	doc, err := j.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	if int(vb) >= len(doc.Map) {
		return nil, &cluster.NoSuchVBucketError{Bucket: bucket, VB: vb, VBuckets: len(doc.Map)}
	}
	report, err := j.Run(ctx, Request{Reason: ReasonDemand, Buckets: []string{bucket}})
	for _, b := range report.Buckets {
		if b.Name == bucket {
			held = b.Held[vb]
		}
	}
	return held, err
}

// activateOnly makes one copy the active. It makes the others dead first, so that there are never more actives than before.
func (j *Janitor) activateOnly(ctx context.Context, doc store.BucketDoc, vb uint16, node string, token agentcmd.Token) error {
	answers, err := j.Agents.Query(ctx, doc.Name, doc.Servers)
	if err != nil {
		return err
	}
	set := func(on string, state mcbp.VBucketState, topology [][]string) error {
		_, err := j.Agents.Ask(ctx, j.Limits.Apply, doc.Name, on, agentcmd.SetState{Token: token, VB: vb, State: state, Topology: topology})
		if err != nil {
			return &cluster.NodeError{Node: on, Err: err}
		}
		return nil
	}
	for _, other := range lists.SortedKeys(answers) {
		if is, has := answers[other].Copies[vb]; has && other != node && is.State != mcbp.VBucketDead {
			if err := set(other, mcbp.VBucketDead, nil); err != nil {
				return err
			}
		}
	}
	chain := vbmap.Chain{node}.Aligned(len(doc.Map[vb]))
	if err := j.Buckets.UpdateChains(ctx, doc.Name, token.Epoch, store.ChainChange{VB: int(vb), Old: doc.Map[vb], New: chain}); err != nil {
		return err
	}
	if doc.Target != nil { // otherwise the target of the last rebalance would count too
		_, err := j.Buckets.UpdateClaimed(ctx, doc.Name, token.Epoch, func(d *store.BucketDoc) error {
			d.Target[vb] = chain
			return nil
		})
		if err != nil {
			return err
		}
	}
	return set(node, mcbp.VBucketActive, [][]string{chain})
}
