package nodes

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
)

// Replications asks all agents for the status of their replications.
func (n *Nodes) Replications(ctx context.Context, flights bool) (records []cluster.ReplicationRecord) {
	for _, tree := range n.Router.Records(ctx, flights) {
		if tree.Err != nil {
			records = append(records, cluster.ReplicationRecord{Bucket: tree.Bucket, Consumer: tree.Node, Err: tree.Err})
		}
		for i, link := range tree.Status.Links {
			records = append(records, cluster.ReplicationRecord{Bucket: tree.Bucket, Consumer: tree.Node, Status: link, Flight: tree.Flights[i]})
		}
	}
	return records
}

// Stats calls each for every statistic of a group on a node.
func (n *Nodes) Stats(ctx context.Context, node, bucket, group string, each func(key, value string)) error {
	all, err := enginecmd.Ask(ctx, n.send, n.Limits.Query, node, bucket, enginecmd.ReadStats{Group: group})
	for _, stat := range all {
		each(stat[0], stat[1])
	}
	return err
}
