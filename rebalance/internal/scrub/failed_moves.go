package scrub

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A rebalance may run into a damaged copy before the background comparison does. This file
// therefore reads the copies of a vbucket whose move has failed, so that the damage is recorded as
// a finding. Without a finding, the move would keep failing until the background pass reached that
// vbucket, and meanwhile nothing would protect the other copies.

// examineFailedMove checks whether the last rebalance failed because the backfill of one of the
// bucket's vbuckets did. If so, it compares that vbucket's copies, so that an unreadable copy gets
// recorded.
func (p *process) examineFailedMove(ctx context.Context, doc store.BucketDoc) {
	reports := p.Reports()
	if len(reports) == 0 || reports[0].ID == p.examined {
		return
	}
	if vb, ok := failedBackfill(reports[0].Err, doc.Name); ok && p.obstacle(doc) == "" {
		if _, done := p.compare(ctx, doc, vb); done {
			p.examined = reports[0].ID
		}
	}
}

// failedBackfill takes the error of a rebalance. If that rebalance failed because of a backfill in
// the given bucket, failedBackfill returns the vbucket of that backfill.
func failedBackfill(err error, bucket string) (vb uint16, ok bool) {
	var run *cluster.RebalanceError
	var move *cluster.MoveError
	if !errors.As(err, &run) || run.Bucket != bucket || !errors.As(err, &move) {
		return 0, false
	}
	if ended, isEnded := errors.AsType[*dcp.StreamEndedError](move); isEnded {
		return move.VB, ended.Reason == mcbp.EndBackfillFailed
	}
	early, isEarly := errors.AsType[*dcp.UnexpectedStreamEnd](move)
	return move.VB, isEarly && early.Reason == mcbp.EndBackfillFailed
}
