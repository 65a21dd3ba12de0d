package repair

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// readFindings reads the bucket's findings into r.found, without changing them.
func (r *run) readFindings(ctx context.Context) (err error) {
	r.found, err = r.Findings.Of(ctx, r.doc)
	return err
}

// updateFindings brings the bucket's [findings.Finding] records in line with the copies that the
// nodes have reported, and keeps the result in r.found. If a vanished copy may have been the only
// intact one, or a copy has become active after its clock was slow, it records a possible loss.
//
// Call it before creating any copy. Otherwise a new copy would be mistaken for the vanished one on
// the same node.
func (r *run) updateFindings(ctx context.Context, answers map[string]workercmd.Copies) error {
	err := r.Findings.Update(ctx, r.doc, func(found findings.Bucket) error {
		r.found = found
		gone := cluster.PossibleLoss{Since: cluster.Unwatched, Reason: "a copy is gone that may have been the only intact one"}
		early := cluster.PossibleLoss{Since: cluster.Unwatched, Reason: "a slow clock may have shortened the expiries in the new active"}
		for _, vb := range slices.Sorted(maps.Keys(found)) {
			rest, isLoss := found[vb].Without(r.doc.Map[vb], func(node string) bool {
				answer, hasAnswered := answers[node]
				return hasAnswered && answer.Copies[vb].HighSeqno == 0
			})
			rest = rest.WithNewCopies(r.doc.Map[vb], func(node string) bool { return answers[node].Copies[vb].Complete > 0 })
			rest = rest.WithOldCopies(r.doc.Map[vb], r.holdersOutside(vb, answers))
			if isLoss {
				gone.VBuckets = append(gone.VBuckets, vb)
			}
			if found[vb], isLoss = rest.WithoutSlowActive(r.doc.Map[vb]); isLoss {
				early.VBuckets = append(early.VBuckets, vb)
			}
		}
		for _, loss := range []cluster.PossibleLoss{gone, early} {
			if loss.VBuckets == nil {
				continue
			}
			if err := r.Lose(ctx, r.doc, loss); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, findings.ErrNotStored) {
		// Even if they couldn't be stored, the changed findings still apply in this manager. The
		// repair goes on, because clients may be waiting for it.
		r.log("janitor").Warn("findings_not_stored", "err", err)
		return nil
	}
	return err
}

// holdersOutside returns the nodes that have data of a vbucket, although neither the current map
// nor the rebalance's target map assigns it to them.
func (r *run) holdersOutside(vb uint16, answers map[string]workercmd.Copies) []string {
	nodes := lists.Exclude(slices.Sorted(maps.Keys(answers)), r.doc.Map[vb]...)
	if r.doc.Target != nil {
		nodes = lists.Exclude(nodes, r.doc.Target[vb]...)
	}
	return lists.Keep(nodes, func(node string) bool { return answers[node].Copies[vb].Complete > 0 })
}
