package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Agents keep copies of the buckets' settings, but not of their documents with the maps: see
// package mirror. So after the store has gone back in time, the settings may be those of a bucket
// whose document is missing, or belongs to an earlier bucket of that name. This file keeps the two
// records consistent.

// all returns the stored settings by bucket, including the marks of deleted buckets.
func (c *Configs) all(ctx context.Context) (map[string]StoredConfig, error) {
	entries, err := c.store.List(ctx, record.BucketConfigs.Prefix())
	configs := map[string]StoredConfig{}
	for _, entry := range entries {
		bucket, _ := record.BucketConfigs.Name(entry.Key)
		if configs[bucket], err = record.Decode[StoredConfig](entry.Key, entry.Value); err != nil {
			return nil, err
		}
	}
	return configs, err
}

// Identify copies the UUIDs of buckets into those of their settings that have none.
func (c *Configs) Identify(ctx context.Context) error {
	configs, err := c.all(ctx)
	if err != nil {
		return err
	}
	for bucket, config := range configs {
		if config.UUID != "" || config.Deleted != "" {
			continue
		}
		doc, err := c.buckets.Look(ctx, bucket)
		if err == nil {
			err = c.Change(ctx, bucket, func(config *StoredConfig) {
				if config.UUID == "" && config.Deleted == "" {
					config.UUID, config.VBuckets, config.Replicas = doc.UUID, doc.VBuckets, doc.Replicas
				}
			})
		}
		if catalog.IgnoreNotFound(err) != nil { // without a document, the bucket's creation is incomplete
			return err
		}
	}
	return nil
}

// CheckUnused returns an error if a bucket that isn't in the store exists all the same, according
// to the active members' agents. A new bucket of that name would hide its documents.
func (c *Creator) CheckUnused(ctx context.Context, bucket string) error {
	if _, err := c.buckets.Look(ctx, bucket); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	withAgents := lists.Intersect(settings.NamesOf(c.members.Active()), settings.NamesOf(c.members.WithAgents()))
	_, err := engineconn.OnNodes(withAgents, "creating the bucket", func(node string) (any, error) {
		if err := c.checkOwner(ctx, node, bucket); err != nil {
			return nil, err
		}
		return nil, c.mirror.Recall(ctx, node)
	})
	if err := cmp.Or(err, c.mirror.BucketDispute(bucket)); err != nil {
		return err
	}
	stored, err := c.Stored(ctx, bucket)
	if err != nil || stored.UUID == "" {
		return catalog.IgnoreNotFound(err)
	}
	return fmt.Errorf("bucket %q %w on the nodes, but not in the store. %s", bucket, cluster.ErrExists, advice.StoreOlder(bucket))
}

// recall brings a bucket's stored settings up to date before a node loads the bucket. It asks that
// node's agent, and the others that are connected.
func (c *Creator) recall(ctx context.Context, bucket, node string) error {
	if err := c.mirror.Recall(ctx, node); err != nil {
		return err
	}
	return cmp.Or(c.mirror.RecallAll(ctx), c.mirror.BucketDispute(bucket))
}

// followReplicas gives a bucket's document the number of replicas that its settings have. The store
// must be known to have the newest map, because the write would hide that it hasn't.
func (c *Creator) followReplicas(ctx context.Context, doc store.BucketDoc) error {
	stored, err := c.Stored(ctx, doc.Name)
	if err != nil || stored.UUID != doc.UUID || stored.Replicas == doc.Replicas {
		return catalog.IgnoreNotFound(err)
	}
	_, err = c.buckets.Update(ctx, doc.Name, func(d *store.BucketDoc) error {
		d.Replicas = stored.Replicas
		return nil
	})
	return err
}

// FollowRecords must be called after the stored settings or erasures have been replaced with the
// agents' copies. It removes the documents of the buckets that have turned out to be deleted. It
// deletes nothing on the nodes.
func (n *Nodes) FollowRecords(ctx context.Context) error {
	dropped, err := n.dropDeleted(ctx)
	for _, doc := range dropped {
		n.stopDropped(ctx, doc)
	}
	if err != nil {
		return err
	}
	return n.Eraser.Load(ctx)
}

// dropDeleted removes each bucket's document whose settings say that the bucket has been deleted,
// or are those of another bucket. It returns those documents.
func (n *Nodes) dropDeleted(ctx context.Context) (dropped []store.BucketDoc, err error) {
	docs, err := n.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	configs, err := n.Creator.all(ctx) // after the documents, because a new bucket's settings are stored first
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		if config := configs[doc.Name]; config.Deleted == "" && (config.UUID == "" || config.UUID == doc.UUID) {
			continue
		}
		if err := n.Creator.DropBucket(ctx, doc.Name, doc.UUID); err != nil {
			return dropped, err
		}
		n.Log.With("part", "nodes", "bucket", doc.Name).Warn("deleted_bucket_forgotten", "uuid", doc.UUID)
		dropped = append(dropped, doc)
	}
	return dropped, nil
}
