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

// updateFindings updates the bucket's findings from a poll, and keeps the result in r.found. A
// finding is the record that a vbucket's copies differ or are unreadable, and lists those copies.
//
// Copies that no longer exist are removed from each finding, and new copies are added. If a copy is
// gone that may have been the only intact one, a possible loss of data is recorded.
//
// Call it before the run creates any copy. Otherwise a new copy would inherit what was found about
// the vanished copy on the same node.
func (r *run) updateFindings(ctx context.Context, answers map[string]workercmd.Copies) error {
	err := r.Findings.Update(ctx, r.doc, func(found findings.Bucket) error {
		r.found = found
		loss := cluster.PossibleLoss{Since: cluster.Unwatched, Reason: "a copy is gone that may have been the only intact one"}
		for _, vb := range slices.Sorted(maps.Keys(found)) {
			rest, isLoss := found[vb].Without(r.doc.Map[vb], func(node string) bool {
				answer, hasAnswered := answers[node]
				return hasAnswered && answer.Copies[vb].HighSeqno == 0
			})
			rest = rest.WithNewCopies(r.doc.Map[vb], func(node string) bool { return answers[node].Copies[vb].Complete > 0 })
			found[vb] = rest.WithOldCopies(r.doc.Map[vb], r.holdersOutside(vb, answers))
			if isLoss {
				loss.VBuckets = append(loss.VBuckets, vb)
			}
		}
		if loss.VBuckets == nil {
			return nil
		}
		return r.Lose(ctx, r.doc, loss)
	})
	if errors.Is(err, findings.ErrNotStored) {
		// Even if they couldn't be stored, the changed findings still apply in this manager. The
		// repair goes on, because clients may be waiting for it.
		r.log("janitor").Warn("findings_not_stored", "err", err)
		return nil
	}
	return err
}

// holdersOutside returns the nodes that have data of a vbucket, but are in neither of its chains.
func (r *run) holdersOutside(vb uint16, answers map[string]workercmd.Copies) []string {
	nodes := lists.Exclude(slices.Sorted(maps.Keys(answers)), r.doc.Map[vb]...)
	if r.doc.Target != nil {
		nodes = lists.Exclude(nodes, r.doc.Target[vb]...)
	}
	return lists.Keep(nodes, func(node string) bool { return answers[node].Copies[vb].Complete > 0 })
}
