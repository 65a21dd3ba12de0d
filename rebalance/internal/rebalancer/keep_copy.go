package rebalancer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file implements [KeepCopy], which repairs a vbucket whose copies differ or are damaged. An
// operator chooses the correct copy. The rebalance makes that copy the active, and rebuilds all
// other copies from it. It only uses ordinary moves, so the janitor can clean up wherever it is
// interrupted.
//
// The work is done in stages, each of which is one pass over the bucket. For example, these stages
// keep n1's copy in the chain [n0 n1 n2]:
//
//	[n1 n0 n2]  make the chosen copy the active (the switchover)
//	[n1 n2 -]   delete the replica on n0
//	[n1 n0 n2]  rebuild it
//	[n1 n0 -]   delete the replica on n2
//	[n1 n0 n2]  rebuild it
//
// The switchover is urgent. If the old active's documents have wrong expiry times, it may expire
// them too early, and replicate the deletions to all copies. The replicas are replaced one at a
// time, so that a chain of three always has a majority. If a chain had an empty slot to begin with,
// a final stage fills it.
//
// After a retry or a change of manager, the rebalance starts again at the first stage. That stage
// also rebuilds any replica that the interrupted run had deleted.

// Chosen has the chains that a [KeepCopy] ends with, by vbucket. Their actives are the copies to
// keep.
type Chosen map[uint16]vbmap.Chain

// Choose computes new chains for the given vbuckets. In each chain, the given node becomes the
// active by swapping places with the current one.
func Choose(doc store.BucketDoc, node string, vbs []uint16) (Chosen, error) {
	if node == "" || len(vbs) == 0 {
		return nil, fmt.Errorf("%w: a node and at least one vbucket are required", cluster.ErrInvalidSetting)
	}
	chosen := Chosen{}
	for _, vb := range vbs {
		if int(vb) >= len(doc.Map) {
			return nil, &cluster.NoSuchVBucketError{Bucket: doc.Name, VB: vb, VBuckets: len(doc.Map)}
		}
		chain := slices.Clone(doc.Map[vb])
		at := slices.Index(chain, node)
		if at < 0 {
			return nil, fmt.Errorf("%w: %q has no copy of vb %d, whose chain is %v", cluster.ErrInvalidSetting, node, vb, chain)
		}
		chain[0], chain[at] = chain[at], chain[0]
		chosen[vb] = chain
	}
	return chosen, nil
}

// CheckConsent returns an error if a [KeepCopy] of the copies in c could lose documents, unless the
// operator has allowed that.
func (c Chosen) CheckConsent(doc store.BucketDoc, found findings.Bucket, allowsLoss bool) error {
	if allowsLoss {
		return nil
	}
	for _, vb := range slices.Sorted(maps.Keys(c)) {
		node := c[vb].Active()
		if cost := found[vb].Cost(doc.Map[vb], node); cost != "" {
			next := "to accept the loss, add --allow-loss"
			if keep := found[vb].Keep(doc.Map[vb]); keep != "" {
				next = "keep the copy on " + keep + " instead"
			}
			return fmt.Errorf("in vb %d, %w: %s; %s", vb, cluster.ErrCopiesInDoubt, cost, next)
		}
		// Keeping a vbucket's only copy repairs nothing. It merely accepts the loss of any damaged
		// documents, which needs the operator's consent.
		if len(c[vb].Replicas()) == 0 {
			return fmt.Errorf("%w: %s has the only copy of vb %d", cluster.ErrInvalidSetting, node, vb)
		}
	}
	return nil
}

func (c Chosen) stages() int {
	for _, chain := range c {
		if len(chain.Members()) < len(chain) {
			return c.fillStage() + 1
		}
	}
	return c.fillStage()
}

func (c Chosen) fillStage() int {
	replicas := 0
	for _, chain := range c {
		replicas = max(replicas, len(chain.Replicas()))
	}
	return 1 + 2*replicas
}

// target returns the map that the bucket should have after the given stage (pass over the bucket)
// of a [KeepCopy]. It fails if a copy that the operator chose to keep may no longer be the one that
// the replicas would be rebuilt from, or may have changed.
func (c Chosen) target(doc store.BucketDoc, stage int, wasInterrupted bool) (vbmap.Map, error) {
	target := doc.Map.Clone()
	for _, vb := range slices.Sorted(maps.Keys(c)) {
		if int(vb) >= len(doc.Map) || !c.canBegin(doc, vb, stage) {
			return nil, fmt.Errorf("keeping the copy of vb %d on %s: %w", vb, c[vb].Active(), cluster.ErrMapChanged)
		}
		// The rebalance was interrupted while the copy to keep was still a replica. That copy may
		// meanwhile have been rebuilt from the bad active.
		if wasInterrupted && doc.Map[vb].Active() != c[vb].Active() {
			return nil, fmt.Errorf("the copy of vb %d on %s may have been rebuilt since it was chosen, so verify it again: %w",
				vb, c[vb].Active(), cluster.ErrMapChanged)
		}
		target[vb] = c.after(vb, stage)
	}
	return target, nil
}

func (c Chosen) canBegin(doc store.BucketDoc, vb uint16, stage int) bool {
	now, last := doc.Map[vb], c[vb]
	if stage > 0 {
		return now.Equal(c.after(vb, stage-1))
	}
	return now.Contains(last.Active()) && len(lists.Exclude(now, last...)) == 0 && len(lists.Exclude(last, doc.Servers...)) == 0
}

// after returns a vbucket's chain at the end of the given stage of a [KeepCopy]. Odd stages remove
// the next replica from the chain, if there is one left to rebuild. Even stages restore the chain.
func (c Chosen) after(vb uint16, stage int) vbmap.Chain {
	chain := slices.Clone(c[vb])
	if replicas := chain.Replicas(); stage%2 == 1 && stage/2 < len(replicas) {
		return vbmap.Chain(lists.Exclude(chain, replicas[stage/2])).Aligned(len(chain))
	}
	return chain
}

// fillChosen computes the target map for the extra stage at the end of a [KeepCopy], which fills
// the empty replica slots of the repaired vbuckets. In all other stages it returns the given map
// unchanged.
//
// It avoids nodes that have a leftover copy of the vbucket, because such a copy may contain data
// that is still needed.
func (w *bucketWork) fillChosen(ctx context.Context, doc store.BucketDoc, target vbmap.Map) (vbmap.Map, error) {
	if w.stage != w.order.Chosen.fillStage() {
		return target, nil
	}
	answers, err := w.Workers.Query(ctx, w.name, doc.Servers)
	if err != nil {
		return nil, err
	}
	var avoid planner.Avoid
	for node, answer := range answers {
		for vb := range w.order.Chosen {
			if _, exists := answer.Copies[vb]; exists || w.Health.Node(node).IsFullFor(w.name) {
				avoid.Copies = append(avoid.Copies, planner.Copy{Bucket: w.name, VB: vb, Node: node})
			}
		}
	}
	filled := planner.Fill(doc, w.kept, planner.RebuildAll, avoid)
	for vb := range w.order.Chosen {
		target[vb] = filled[vb]
	}
	return target, nil
}

// prepareChoice checks the copies that an operator has chosen for a [KeepCopy], before the first
// pass over the bucket makes them active, and again before the second pass. Once a chosen copy is
// active, prepareChoice records in the store that it is the correct one.
func (w *bucketWork) prepareChoice(ctx context.Context) error {
	if w.order.Kind != KeepCopy || w.stage > 1 || w.stage == w.order.Chosen.fillStage() {
		return nil
	}
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	if _, err := w.target(ctx, doc); err != nil {
		return err
	}
	vbs := slices.Sorted(maps.Keys(w.order.Chosen))
	node := w.order.Chosen[vbs[0]].Active()
	// Read the chosen copies in full, to find unreadable documents before anything changes.
	if w.stage == 0 {
		for _, vb := range vbs {
			if err := w.ReadCopy(ctx, w.name, node, vb); err != nil {
				return fmt.Errorf("reading the copy of vb %d on %s: %w", vb, node, err)
			}
		}
	}
	found, err := w.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	if err := w.order.Chosen.CheckConsent(doc, found, w.order.AllowLoss); err != nil {
		return err
	}
	vbs = slices.DeleteFunc(vbs, func(vb uint16) bool { return doc.Map[vb].Active() != node })
	if err := w.acceptLosses(ctx, doc, found, node, vbs); err != nil {
		return err
	}
	return w.Findings.Update(ctx, doc, func(found findings.Bucket) error {
		for _, vb := range vbs {
			found[vb] = found[vb].Chosen(doc.Map[vb], node)
		}
		return nil
	})
}

// CanSave reports whether a node is still available, so that a [KeepCopy] can save the copies that
// the node has outside their chains. If it isn't, those copies are abandoned without being saved.
func (p *Parts) CanSave(node string) bool {
	_, isMember := p.Members.Get(node)
	return isMember && !p.Health.Node(node).Gone()
}

// CheckRebuild returns an error if a [KeepCopy] would delete a replica on a node that is known to
// have no room to rebuild it.
func (p *Parts) CheckRebuild(bucket string, chosen Chosen) error {
	for _, vb := range slices.Sorted(maps.Keys(chosen)) {
		for _, node := range chosen[vb].Replicas() {
			if why := p.Health.WhyNoRoom(node, bucket); why != "" {
				return &cluster.NodeError{Node: node, Err: fmt.Errorf(
					"its copy of vb %d would be deleted, and could not be rebuilt, because %s: make room first", vb, why)}
			}
		}
	}
	return nil
}

// acceptLosses handles the data loss that an operator has accepted by choosing a node's copies of
// some vbuckets. It takes three steps:
//
//  1. It saves the other copies that may have documents which the chosen ones lack.
//  2. It reports the possible loss.
//  3. It deletes the unreadable documents from the chosen copies. This comes last, because the
//     deletions replicate to the other copies.
func (w *bucketWork) acceptLosses(ctx context.Context, doc store.BucketDoc, found findings.Bucket, node string, vbs []uint16) error {
	loss := cluster.PossibleLoss{Since: cluster.Unwatched, Reason: "an operator has kept a copy that was damaged, or may have been"}
	var unreadable []uint16
	outside, replicas := map[string][]uint16{}, map[string][]uint16{}
	for _, vb := range vbs {
		if found[vb].Cost(doc.Map[vb], node) == "" {
			continue
		}
		loss.VBuckets = append(loss.VBuckets, vb)
		for _, other := range lists.Keep(found[vb].Outside(doc.Map[vb]), w.CanSave) {
			outside[other] = append(outside[other], vb)
		}
		if found[vb].IsUnreadable(node) {
			unreadable = append(unreadable, vb)
			for _, other := range doc.Map[vb].Replicas() {
				replicas[other] = append(replicas[other], vb)
			}
		}
	}
	if loss.VBuckets == nil {
		return nil
	}
	for other, vbs := range outside {
		if err := w.Janitor.SaveOutside(ctx, doc, other, vbs); err != nil {
			return err
		}
	}
	for other, vbs := range replicas {
		if err := w.Janitor.SaveCopies(ctx, doc, other, vbs); err != nil {
			return err
		}
	}
	if err := w.Janitor.Lose(ctx, doc, loss); err != nil || unreadable == nil {
		return err
	}
	return w.Janitor.Prune(ctx, doc, node, unreadable)
}

// prepareReplacement runs before a [KeepCopy] deletes or rebuilds replicas. It backs up to files
// the documents of the replicas that are about to be deleted.
//
// It fails if a replica that is about to be rebuilt still exists, because the rebuild would resume
// from the old data instead of starting from scratch.
func (w *bucketWork) prepareReplacement(ctx context.Context, doc store.BucketDoc) error {
	if w.order.Kind != KeepCopy || w.stage == 0 {
		return nil
	}
	answers, err := w.Workers.Query(ctx, w.name, doc.Servers)
	if err != nil {
		return err
	}
	dropped := map[string][]uint16{}
	for i, plan := range w.plans {
		for _, node := range plan.NewCopies() {
			if _, exists := answers[node].Copies[plan.VB]; exists {
				return fmt.Errorf("the old copy of vb %d on %s could not be deleted", plan.VB, node)
			}
		}
		for _, node := range plan.Drop {
			dropped[node] = append(dropped[node], plan.VB)
			w.plans[i].PersistsActive = true
		}
	}
	for _, node := range slices.Sorted(maps.Keys(dropped)) {
		if err := w.Janitor.SaveCopies(ctx, doc, node, dropped[node]); err != nil {
			return err
		}
	}
	return nil
}

// recheckRebuild repeats [Parts.CheckRebuild] just before a move of a [KeepCopy] deletes a replica.
// The saved copies may have filled a disk.
func (w *bucketWork) recheckRebuild(plan move.Plan) error {
	if w.order.Kind != KeepCopy || len(plan.Drop) == 0 {
		return nil
	}
	return w.CheckRebuild(w.name, Chosen{plan.VB: w.order.Chosen[plan.VB]})
}
