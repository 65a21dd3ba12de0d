package catalog

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Leaving records the nodes that an operator's rebalance is taking out, so that the manager doesn't
// automatically move data back to them. The record survives a failure of that rebalance. It is
// removed when the rebalance completes, or when an operator stops the rebalance or starts another
// one.
type Leaving struct {
	Rebalance string   `json:"rebalance_id"`
	Nodes     []string `json:"nodes"`
	// Keep lists the nodes that should hold data after the rebalance. It is empty for a graceful
	// failover, in which the leaving nodes keep their copies. Buckets lists the buckets that are
	// rebalanced, and is empty if all are.
	Keep    []string `json:"keep,omitempty"`
	Buckets []string `json:"buckets,omitempty"`
	// Remove means that the nodes also leave the cluster.
	Remove bool `json:"remove,omitempty"`
}

// Emptying returns the nodes that the rebalance moves all data off. It returns nil for a graceful
// failover, in which the leaving nodes keep their copies.
func (l Leaving) Emptying() []string {
	if len(l.Keep) == 0 {
		return nil
	}
	return l.Nodes
}

// From returns the nodes that the given bucket should be moved off, or nil if l doesn't cover the
// bucket. It also returns nil if a node in l.Keep isn't yet among the bucket's servers, because the
// data couldn't go where the operator intended.
func (l Leaving) From(bucket string, servers []string) []string {
	if (len(l.Buckets) > 0 && !slices.Contains(l.Buckets, bucket)) || len(lists.Exclude(l.Keep, servers...)) > 0 {
		return nil
	}
	return l.Emptying()
}

// SetLeaving stores next as the [Leaving] record, in place of any earlier one. The nodes in next
// are being taken out, so it also cancels any plan to add them back automatically.
func (ms *Members) SetLeaving(ctx context.Context, next Leaving) error {
	if len(next.Nodes) == 0 {
		return ms.EndLeaving(ctx, ms.Latest().Healing.Leaving.Rebalance)
	}
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		doc.Healing.Leaving = next
		for _, name := range next.Nodes {
			doc.Healing.EndReturn(name)
		}
		return nil
	})
}

// EndLeaving deletes the stored [Leaving] record if that record belongs to the rebalance with the
// given ID.
func (ms *Members) EndLeaving(ctx context.Context, rebalance string) error {
	if ms.Latest().Healing.Leaving.Rebalance == "" {
		return nil
	}
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		if doc.Healing.Leaving.Rebalance == rebalance {
			doc.Healing.Leaving = Leaving{}
		}
		return nil
	})
}
