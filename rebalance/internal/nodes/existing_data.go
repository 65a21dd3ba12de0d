package nodes

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file checks a new bucket for data that was there before. An engine loads whatever files it
// finds in the bucket's folder, such as those of a cluster that has lost its store, or of Couchbase
// Server. That data is only usable if the new bucket has the same number of vbuckets. The files
// don't record that number, so it is inferred from the highest vbucket that exists.

// ExistingData returns the nodes that have data in a bucket that is being created, and the highest
// number of replicas that any of its vbuckets has there.
//
// It fails if the data was written with another number of vbuckets, because clients would then look
// for documents in the wrong vbuckets. Unless config.AllowLoss is set, it also fails if the nodes
// have copies, but no active copy of some vbucket. That copy is probably on a node that isn't a
// member, so the bucket would lack its documents.
func (c *Creator) ExistingData(
	ctx context.Context, nodes []string, config cluster.BucketConfig,
) (used []string, replicas int, err error) {
	copies, err := engineconn.OnNodes(nodes, "looking for copies", func(node string) (map[uint16]kv.VBucketInfo, error) {
		return enginecmd.Ask(ctx, c.send, c.limits.Query, node, config.Name, enginecmd.ReadCopies{})
	})
	if err != nil {
		return nil, 0, err
	}
	hasActive := map[uint16]bool{} // has a key for each vbucket that has a copy
	replicasOf := map[uint16]int{}
	size := 0
	for _, node := range nodes {
		for vb, info := range copies[node] {
			hasActive[vb] = hasActive[vb] || info.State == mcbp.VBucketActive
			size = max(size, int(vb)+1)
			if info.State == mcbp.VBucketReplica {
				replicasOf[vb]++
				replicas = max(replicas, replicasOf[vb])
			}
			if info.HighSeqno > 0 {
				used = lists.Union(used, []string{node})
			}
		}
	}
	// The highest vbucket found gives too low a count if higher ones were on nodes that are gone.
	// Gaps among the lower vbuckets suggest such a loss. In that case, accept more than half of the
	// configured count, because real counts are normally powers of two.
	isPartial := len(hasActive) < size && config.VBuckets/2 < size && size < config.VBuckets
	if len(used) > 0 && size != config.VBuckets && !isPartial {
		var wrong error = &cluster.BucketSizeError{Bucket: config.Name, Has: size, Needed: config.VBuckets, Documents: true}
		if size < config.VBuckets {
			wrong = fmt.Errorf("%w, unless its other vbuckets are on nodes that you have yet to add", wrong)
		}
		return nil, 0, &cluster.NodeError{Node: used[0], Err: wrong}
	}
	missing := 0
	for vb := range config.VBuckets {
		if size > 0 && !hasActive[uint16(vb)] {
			missing++
		}
	}
	if missing > 0 && !config.AllowLoss {
		return nil, 0, fmt.Errorf("the nodes already have files of bucket %q, but no active copy of %d of its %d vbuckets: "+
			"first add all nodes that held the bucket, or, %w", config.Name, missing, config.VBuckets, cluster.ErrLossNotAllowed)
	}
	return used, min(replicas, settings.MaxReplicas), nil
}
