package rebalancer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A [KeepCopy] consists of ordinary moves, so the janitor can clean up after it at any point. It
// goes through its bucket in several stages. To keep n1's copy in the chain [n0 n1 n2]:
//
//	[n1 n0 n2]  [n1 n2 -]  [n1 n0 n2]  [n1 n0 -]  [n1 n0 n2]
//
// The switchover comes first, because an active with wrong expiries deletes documents from all
// copies. Only one replica is missing at a time, so that three copies keep their majority. A retry
// or the next manager begins again at the first stage, which also fills an empty slot.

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
		switch {
		case at < 0:
			return nil, fmt.Errorf("%w: %q has no copy of vb %d, whose chain is %v", cluster.ErrInvalidSetting, node, vb, chain)
		case len(chain.Members()) == 1:
			return nil, fmt.Errorf("%w: %s has the only copy of vb %d", cluster.ErrInvalidSetting, node, vb)
		}
		chain[0], chain[at] = chain[at], chain[0]
		chosen[vb] = chain
	}
	return chosen, nil
}

func (c Chosen) stages() int {
	replicas := 0
	for _, chain := range c {
		replicas = max(replicas, len(chain.Replicas()))
	}
	return 1 + 2*replicas
}

// target returns the map at the end of a stage. It fails if anything else has changed a chain: the
// copy to keep may then no longer be the source of the others. It also fails if the run was
// interrupted before the switchover, because that copy may have been rebuilt from the wrong one.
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

// prepareReplacement saves the copies that this stage of a [KeepCopy] deletes, and makes sure that
// no copy that the previous stage should have deleted is used again.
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
