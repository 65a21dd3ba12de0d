package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// KeepCopy resolves differences that [Cluster.VerifyReplicas] or the background comparison has
// found. It starts a rebalance that makes the chosen copies active, and returns without waiting.
// The other copies of those vbuckets are then saved in full, where diverged changes are saved, and
// are deleted and built again, one replica after another. With one replica, durable writes to these
// vbuckets fail meanwhile. The report lists the bucket once for each stage.
//
// The rebalance first reads each chosen copy in full. If one is unreadable, or a copy that may be
// right has left its chain, the call or the rebalance fails with [ErrCopiesInDoubt], unless
// choice.AllowLoss is set. Even then, an unreadable copy is refused if a good one is in sync. Of an
// unreadable copy, only parts can be saved. [Status].Deleted says where to find the keys of the
// documents that were given up. Finally, the vbuckets get any replicas that they lacked.
//
// KeepCopy fails with [ErrNotInSync], or if a node has no folder to save its copies to. Without
// choice.Confirm, it then fails with [ErrChoiceNotConfirmed]. If the rebalance fails or is stopped,
// replicas may be missing until the next one.
func (c *Cluster) KeepCopy(ctx context.Context, bucket string, choice CopyChoice) (*Run, error) {
	run, err := askInTurn(ctx, c, func(ctx context.Context) (*orchestrator.Run, error) {
		return c.control.KeepCopy(ctx, bucket, deep.Copy(choice), c.comparer.VerifyReplicas)
	})
	return (*Run)(run), err
}
