package nodes

import (
	"context"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// An engine loads whatever files it finds in a new bucket's folder: those of a cluster that has
// lost its store, or of Couchbase Server. The files don't record their number of vbuckets.

// ExistingData returns the nodes that have data in a bucket that is being created. It fails if the
// data belongs to another number of vbuckets, because clients would then look in the wrong ones.
func (c *Creator) ExistingData(ctx context.Context, nodes []string, config cluster.BucketConfig) (used []string, err error) {
	copies, err := engineconn.OnNodes(nodes, "looking for copies", func(node string) (map[uint16]kv.VBucketInfo, error) {
		return enginecmd.Ask(ctx, c.send, c.limits.Query, node, config.Name, enginecmd.ReadCopies{})
	})
	if err != nil {
		return nil, err
	}
	found := map[uint16]bool{}
	size := 0
	for _, node := range nodes {
		for vb, info := range copies[node] {
			found[vb] = true
			size = max(size, int(vb)+1)
			if info.HighSeqno > 0 {
				used = lists.Union(used, []string{node})
			}
		}
	}
	// If other vbuckets are missing too, the last ones may have been on nodes that are gone.
	isPartial := len(found) < size && config.VBuckets/2 < size && size < config.VBuckets
	if len(used) == 0 || size == config.VBuckets || isPartial {
		return used, nil
	}
	wrong := &cluster.BucketSizeError{Bucket: config.Name, Has: size, Needed: config.VBuckets, Documents: true}
	return nil, &cluster.NodeError{Node: used[0], Err: wrong}
}
