package nodes

import (
	"context"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file checks a new bucket for data that was there before. An engine loads whatever files it
// finds in the bucket's folder, such as those of a cluster that has lost its store, or of Couchbase
// Server. That data is only usable if the new bucket has the same number of vbuckets. The files
// don't record that number, so it is inferred from the highest vbucket that exists.

// ExistingData returns the nodes that have data in a bucket that is being created. It fails if the
// data was written with another number of vbuckets, because clients would then look for documents
// in the wrong vbuckets.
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
	// The highest vbucket found gives too low a count if higher ones were on nodes that are gone.
	// Gaps among the lower vbuckets suggest such a loss. In that case, accept more than half of the
	// configured count, because real counts are normally powers of two.
	isPartial := len(found) < size && config.VBuckets/2 < size && size < config.VBuckets
	if len(used) == 0 || size == config.VBuckets || isPartial {
		return used, nil
	}
	wrong := &cluster.BucketSizeError{Bucket: config.Name, Has: size, Needed: config.VBuckets, Documents: true}
	return nil, &cluster.NodeError{Node: used[0], Err: wrong}
}
