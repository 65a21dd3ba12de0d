package janitor

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// ReleaseSnapshots deletes the file snapshots that moves have left behind. No vbucket of the bucket
// may be moving. Failures are only logged, because they merely waste disk space until the janitor
// tries again.
func (j *Janitor) ReleaseSnapshots(ctx context.Context, doc store.BucketDoc) {
	// Only buckets with full eviction can have file snapshots. Don't check whether file-based moves
	// are enabled, because they may have been turned off after a snapshot was made.
	if config, err := j.Creator.Config(ctx, doc.Name); err != nil || config.Eviction != cluster.FullEviction {
		return
	}
	holders := slices.Clone(doc.Servers)
	for _, node := range j.Members.All() { // a node that was failed over for its full disk needs the space most
		if nodeHealth := j.Health.Node(node.Name); nodeHealth.State == cluster.NodeUp &&
			nodeHealth.Problem != cluster.NodeSlow && nodeHealth.Problem != cluster.NodeNoAgent {
			holders = lists.Union(holders, []string{node.Name})
		}
	}
	released, failed := engineconn.Each(holders, func(node string) (int, error) {
		if j.Health.Node(node).Gone() {
			return 0, nil
		}
		n, err := enginecmd.Ask(ctx, j.Guard.SendFor(nodes.Compact), j.Limits.Query, node, doc.Name, enginecmd.ReleaseSnapshots{})
		if engineconn.WithoutBucket(err) { // a restarted engine keeps its snapshots until it gets the bucket again
			return 0, nil
		}
		return n, err
	})
	log := j.Log.With("part", "janitor")
	for node, n := range released {
		if n > 0 {
			log.Info("snapshots_released", "bucket", doc.Name, "node", node, "snapshots", n)
		}
	}
	if failed != nil && ctx.Err() == nil {
		log.Warn("snapshots_not_released", "bucket", doc.Name, "err", failed)
	}
}
