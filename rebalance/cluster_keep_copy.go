package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// KeepCopy resolves differences between the copies of vbuckets, which [Cluster.VerifyReplicas] or
// the background comparison has found. You choose the node whose copies are right, and KeepCopy
// replaces the other copies of those vbuckets. It starts a rebalance for that, and returns without
// waiting. The rebalance takes several rounds of moves, and its report lists the bucket once for
// each round. The rebalance does the following:
//
//  1. It reads each chosen copy in full, to check that the copy is readable.
//  2. It makes the chosen copies active.
//  3. It saves the other copies in full, in the folder for diverged changes: see
//     [Config].DivergedFolder. If a copy is unreadable, only parts of it can be saved.
//  4. It deletes those copies and builds them again, one replica after another. If the bucket has
//     one replica, durable writes to these vbuckets fail meanwhile.
//  5. It builds any replicas that the vbuckets lacked before.
//
// Your choice may lose documents in two cases: if the chosen copy is unreadable, or if another copy
// that may be the right one is no longer in the vbucket's chain. In those cases the call or the
// rebalance fails with [ErrCopiesInDoubt], unless choice.AllowLoss is set. Even with AllowLoss, you
// can't choose an unreadable copy while a good copy is in sync. Afterwards, [Status].Deleted says
// where to find the keys of the documents that were given up.
//
// KeepCopy fails with [ErrNotInSync] if a replica of these vbuckets has not caught up with its
// active. It also fails if a node has no folder to save its copies to. If all checks pass but
// choice.Confirm is not set, KeepCopy fails with [ErrChoiceNotConfirmed], and the error says what
// would happen. If the rebalance fails or is stopped, replicas may be missing until the next
// rebalance.
func (c *Cluster) KeepCopy(ctx context.Context, bucket string, choice CopyChoice) (*Run, error) {
	run, err := askRetrying(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.control.KeepCopy(ctx, bucket, deep.Copy(choice), c.comparer.VerifyReplicas)
	})
	return (*Run)(run), err
}
