package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// KeepCopy repairs vbuckets whose copies differ, as found by [Cluster.VerifyReplicas] or the
// background comparison. You choose the node whose copies are right, and KeepCopy replaces the
// other copies of those vbuckets. It starts a rebalance to do that, and returns without waiting.
// The rebalance does the following:
//
//  1. It reads each chosen copy in full, to check that the copy is readable.
//  2. It makes the chosen copies active.
//  3. It backs up the other copies in full: see [Config].DivergedFolder for where. An unreadable
//     copy can only be backed up in part.
//  4. It deletes those copies and builds them again, one replica after another. If the bucket has
//     one replica, durable writes to these vbuckets fail meanwhile.
//  5. It builds any replicas that the vbuckets lacked before.
//
// This takes several rounds of moves, and the report lists the bucket once for each round. If the
// rebalance fails or is stopped, replicas may be missing until the next rebalance.
//
// The call or the rebalance fails with [ErrCopiesInDoubt] if your choice may lose documents.
// [CopyChoice].AllowLoss describes those cases, and lets you accept the loss.
//
// If you keep a damaged copy, its unreadable documents are deleted, and [Status].Deleted says where
// to find their keys. You can't keep a damaged copy while a good copy is in sync.
//
// KeepCopy also fails:
//
//   - with [ErrNotInSync] if a replica of these vbuckets has not caught up with its active;
//   - if a node has no folder for the backups;
//   - with [ErrChoiceNotConfirmed] if all checks pass, but choice.Confirm is not set. The error
//     says what would happen.
func (c *Cluster) KeepCopy(ctx context.Context, bucket string, choice CopyChoice) (*Run, error) {
	run, err := askRetrying(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.bucketAdmin.KeepCopy(ctx, bucket, deep.Copy(choice), c.comparer.VerifyReplicas)
	})
	return (*Run)(run), err
}
