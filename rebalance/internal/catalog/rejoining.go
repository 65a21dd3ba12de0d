package catalog

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// rejoining is an entry of [ClusterDocument].Rejoining.
type rejoining struct {
	Bucket string `json:"bucket"`
	Node   string `json:"node"`
}

// SetRejoining records the buckets that a member has yet to rejoin.
func (d *ClusterDocument) SetRejoining(node string, buckets []store.BucketDoc) {
	d.Rejoining = slices.DeleteFunc(slices.Clone(d.Rejoining), func(r rejoining) bool { return r.Node == node })
	for _, doc := range buckets {
		d.Rejoining = append(d.Rejoining, rejoining{doc.Name, node})
	}
}

// RejoiningNodes returns the members that have yet to rejoin some bucket.
func (d *ClusterDocument) RejoiningNodes() (nodes []string) {
	for _, r := range d.Rejoining {
		nodes = append(nodes, r.Node)
	}
	return slices.Compact(nodes)
}

// Rejoined records that a rebalance has dealt with the old copies that the given nodes had of a
// bucket.
func (ms *Members) Rejoined(ctx context.Context, bucket string, nodes []string) error {
	isOver := func(r rejoining) bool { return r.Bucket == bucket && slices.Contains(nodes, r.Node) }
	if !slices.ContainsFunc(ms.Latest().Rejoining, isOver) {
		return nil
	}
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		doc.Rejoining = slices.DeleteFunc(slices.Clone(doc.Rejoining), isOver)
		return nil
	})
}

// MayHaveOldCopies reports whether a member may have copies of a bucket from before a failover.
func (ms *Members) MayHaveOldCopies(bucket, node string) bool {
	member, _ := ms.Member(node)
	return member.Membership == cluster.FailedOver || slices.Contains(ms.Latest().Rejoining, rejoining{bucket, node})
}
