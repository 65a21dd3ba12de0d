package nodes

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// HasLowerTTL reports whether the engine's maximum TTL for the bucket is lower than the one in the
// given settings, so that documents would expire earlier than those settings allow.
func (r Running) HasLowerTTL(wanted cluster.BucketSettings) bool {
	return settings.LowersMaxTTL(wanted, settings.Learn(cluster.BucketConfig{}, settings.Reports{"": r.stats}).BucketSettings)
}

// MissedTTLRaise returns those of the given nodes that may not know of the last increase of a
// maximum TTL. These are the nodes that weren't servers of the bucket at the time of the increase,
// and haven't joined the bucket since.
func (s StoredConfig) MissedTTLRaise(nodes []string) []string {
	if s.TTLRaised.IsZero() {
		return nil
	}
	return lists.Exclude(nodes, s.TTLServers...)
}

// ApplyRaisedTTL corrects servers that have missed a raise of the bucket's maximum TTL, for example
// because they were joining at that time. They would apply the old limit to their new copies.
func (c *Creator) ApplyRaisedTTL(ctx context.Context, bucket string, servers []string) error {
	stored, err := c.Stored(ctx, bucket)
	if err != nil || (stored.TTLRaised.IsZero() && !stored.TTLRaising) {
		return err
	}
	_, err = engineconn.OnNodes(servers, "correcting max_ttl", func(node string) (none struct{}, err error) {
		switch engine, err := RunningOn(ctx, c.send, c.limits.Query, node, bucket); {
		case engineconn.WithoutBucket(err): // it has restarted, and gets the stored settings
			return none, nil
		case err != nil || !engine.HasLowerTTL(stored.BucketSettings):
			return none, err
		}
		return none, c.Correct(ctx, bucket, node, cluster.BucketSettings{})
	})
	if err != nil || len(stored.MissedTTLRaise(servers)) == 0 {
		return err
	}
	return c.Change(ctx, bucket, func(s *StoredConfig) { s.TTLServers = lists.Union(s.TTLServers, servers) })
}
