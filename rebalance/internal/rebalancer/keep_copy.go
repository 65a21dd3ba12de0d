package rebalancer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// In a [KeepCopy], an operator has chosen which copy of a vbucket is the right one. The rebalance
// makes that copy the active, and rebuilds all other copies from it. It consists of ordinary moves,
// so the janitor can clean up after it at any point.
//
// It goes through its bucket in several stages. To keep n1's copy in the chain [n0 n1 n2], it makes
// these chains, one in each stage:
//
//	[n1 n0 n2]  [n1 n2 -]  [n1 n0 n2]  [n1 n0 -]  [n1 n0 n2]
//
// The first stage, called the switchover, makes the chosen copy the active. It comes first because
// the old active may have wrong expiry times. As long as it is active, it would expire documents
// too early, and replicate those deletions to all copies.
//
// The later stages delete and rebuild one replica at a time, so that a chain of three keeps its
// majority. If the rebalance is retried, or continued by the next manager, it begins again at the
// first stage. That stage then also rebuilds any replica that the interrupted run had deleted.
//
// A chain may have had an empty slot from the start, for example because no replica could be
// rebuilt while the vbucket's copies differed. One more stage at the end then fills that slot.

// Chosen has the chains that a [KeepCopy] ends with, by vbucket. Their actives are the copies to
// keep.
type Chosen map[uint16]vbmap.Chain

// Choose returns the chains in which node has swapped places with the actives of vbs.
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

// CheckConsent refuses a choice that loses documents, unless the argument allowsLoss is set.
// Without allowsLoss it also refuses to keep a vbucket's only copy. Such a choice has no other
// copies to replace, so its only purpose can be to accept the loss of documents.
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

// target returns the map that the bucket should have at the end of a stage of a [KeepCopy]. It
// fails in two cases:
//
//   - Something other than this rebalance has changed one of the chains. The other copies might
//     then no longer be built from the chosen copy.
//   - The rebalance was interrupted before the chosen copy became the active. That copy has
//     remained a replica, and may since have been rebuilt from a wrong copy.
func (c Chosen) target(doc store.BucketDoc, stage int, wasInterrupted bool) (vbmap.Map, error) {
	target := doc.Map.Clone()
	for _, vb := range slices.Sorted(maps.Keys(c)) {
		if int(vb) >= len(doc.Map) || !c.canBegin(doc, vb, stage) {
			return nil, fmt.Errorf("keeping the copy of vb %d on %s: %w", vb, c[vb].Active(), cluster.ErrMapChanged)
		}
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

// after returns a vbucket's chain at the end of a stage.
func (c Chosen) after(vb uint16, stage int) vbmap.Chain {
	chain := slices.Clone(c[vb])
	if replicas := chain.Replicas(); stage%2 == 1 && stage/2 < len(replicas) {
		return vbmap.Chain(lists.Exclude(chain, replicas[stage/2])).Aligned(len(chain))
	}
	return chain
}

// fillChosen fills the empty replica slots of the chosen vbuckets in the given target map, and
// returns the result. It only does so in the extra stage at the end of a [KeepCopy]. It avoids
// nodes that still have a copy of the vbucket outside its chain: the janitor hasn't deleted such a
// copy, so the copy may have data that is needed.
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

// prepareChoice checks and records the operator's choice in a [KeepCopy]. That operation runs in
// stages, and its first stage makes the chosen copies active.
//
// Before the first stage, prepareChoice reads the chosen copies in full, so that unreadable
// documents are found before anything has changed.
//
// Before both the first and the second stage, it records in the bucket's findings that the chosen
// copies are the right ones. It only records that for active copies, so a chosen replica is
// recorded the second time.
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
	if w.stage == 0 {
		for _, vb := range vbs {
			if err := w.ReadCopy(ctx, w.name, node, vb); err != nil {
				return fmt.Errorf("reading the copy of vb %d on %s: %w", vb, node, err)
			}
		}
	}
	found, err := w.Buckets.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	if err := w.order.Chosen.CheckConsent(doc, found, w.order.AllowsLoss); err != nil {
		return err
	}
	vbs = slices.DeleteFunc(vbs, func(vb uint16) bool { return doc.Map[vb].Active() != node })
	if err := w.acceptLosses(ctx, doc, found, node, vbs); err != nil {
		return err
	}
	return w.Buckets.Findings.Update(ctx, doc, func(found findings.Bucket) error {
		for _, vb := range vbs {
			found[vb] = found[vb].Chosen(doc.Map[vb], node)
		}
		return nil
	})
}

// CanSave reports whether a [KeepCopy] can save the copies on a node that is no longer in their
// vbuckets' chains, before it gives those copies up. That is possible if the node is still a
// member, and isn't known to be gone.
func (p *Parts) CanSave(node string) bool {
	_, isMember := p.Members.Get(node)
	return isMember && !p.Health.Node(node).Gone()
}

// acceptLosses deals with the documents that may be lost by keeping the given node's copies of the
// vbuckets in vbs. It saves the other copies that may have those documents, and reports the loss.
// It then deletes the unreadable documents from the copies that are kept. That step comes last,
// because the deletions are replicated to the other copies.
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

// prepareReplacement prepares a stage of a [KeepCopy] that deletes or rebuilds replicas. It saves
// the copies that the stage is about to delete. It fails if a copy that the stage should build from
// scratch still exists, because the previous stage has failed to delete it. The move would
// otherwise reuse that old copy.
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
