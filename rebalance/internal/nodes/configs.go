package nodes

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Configs stores the settings of buckets, which are needed to create a bucket on a new
// or restarted node.
type Configs struct {
	store   store.Store
	buckets *store.Buckets
}

func (c *Configs) record(bucket string) record.Record[StoredConfig] {
	return record.At[StoredConfig](c.store, record.BucketConfigs.Of(bucket))
}

// StoredConfig is a bucket's settings as they are stored.
//
// After the store is restored from a backup, the settings may be outdated, or the Directory may be
// that of an earlier bucket with the same name. The agents have the newest settings: see package
// mirror. Without agents, rebalance.Cluster.Adopt reads them from the engines, unless all engines
// have restarted and so forgotten them.
type StoredConfig struct {
	cluster.BucketConfig
	// UUID is the UUID of the bucket that the settings belong to. It may be empty. In a cluster
	// with agents, [Configs.Identify] fills it in before the agents get the settings.
	UUID string `json:",omitempty"`
	// TakenOver means that the bucket was taken over from a standalone node, and still has that
	// node's settings. While it is set, a request to create the bucket configures the existing one
	// instead of failing.
	//
	// Restoring an old backup of the store can set it again, which allows a second such request.
	TakenOver bool `json:",omitempty"`
	// Compaction is nil if the bucket uses the cluster's settings.
	Compaction *cluster.BucketCompaction `json:",omitempty"`
	// TTLRaised is the last time that the maximum TTL of the bucket, or of one of its collections,
	// was increased. TTLRaising is true from an increase of the bucket's maximum TTL until all
	// servers have confirmed it.
	TTLRaised  time.Time `json:",omitzero"`
	TTLRaising bool      `json:",omitempty"`
	// TTLServers are the nodes that were the bucket's servers at the last increase of a maximum
	// TTL, or have joined since. Copies on other nodes may expire documents too early.
	TTLServers []string `json:",omitempty"`
	// TTLHistory records past changes of the collections' maximum TTLs. It is nil until it is first
	// recorded.
	//
	// After a restore of the store, [Configs.DoubtTTLHistory] corrects it.
	TTLHistory maxttl.History `json:",omitzero"`
	// TombstoneEdit is as in [publish.Settings].
	TombstoneEdit time.Time `json:",omitzero"`
	// Deleted is the UUID of the last bucket with this name, if that bucket has been deleted. The
	// other fields are then empty. [Configs.NewDirectory] uses the UUID to give the next bucket a
	// fresh directory.
	//
	// Without agents, a restore of the store can lose the UUID. The next bucket may then reuse the
	// old directory, and inherit the deleted bucket's empty collections.
	Deleted string `json:",omitempty"`
}

// SaveConfig stores the settings of a new bucket. It overwrites any left by an earlier attempt.
func (c *Configs) SaveConfig(ctx context.Context, config cluster.BucketConfig) error {
	return c.Save(ctx, StoredConfig{BucketConfig: config})
}

// Save replaces the stored settings of a bucket.
func (c *Configs) Save(ctx context.Context, config StoredConfig) error {
	config.Backend = settings.Backend(config.BucketConfig)
	return c.record(config.Name).Save(ctx, config)
}

// Config returns the settings that a bucket was created with.
func (c *Configs) Config(ctx context.Context, bucket string) (cluster.BucketConfig, error) {
	stored, err := c.Stored(ctx, bucket)
	return stored.BucketConfig, err
}

// Published returns the settings that are published with a bucket's map.
func (c *Configs) Published(ctx context.Context, bucket string) (publish.Settings, error) {
	stored, err := c.Stored(ctx, bucket)
	return publish.Settings{
		Kind: stored.Kind, TombstoneAge: stored.TombstoneAge, TombstoneEdit: stored.TombstoneEdit, MinDurability: stored.MinDurability,
	}, err
}

// TakenOver reports whether the bucket was taken over from a standalone node, and still has that
// node's settings.
func (c *Configs) TakenOver(ctx context.Context, bucket string) (bool, error) {
	stored, err := c.Stored(ctx, bucket)
	return stored.TakenOver, catalog.IgnoreNotFound(err)
}

// Stored returns a bucket's stored settings. It fails with store.ErrNotFound if there are none.
func (c *Configs) Stored(ctx context.Context, bucket string) (StoredConfig, error) {
	config, revision, err := c.record(bucket).Read(ctx)
	switch {
	case err != nil:
		return config, err
	case revision == 0:
		return config, store.ErrNotFound
	case config.Deleted != "":
		return config, fmt.Errorf("bucket %q: %w", bucket, store.ErrNotFound)
	}
	return config, nil
}

// StoredBucket is [Configs.Stored] for a caller that only has the store. If the last bucket of that
// name has been deleted, the result's field Deleted is set, although the error is
// store.ErrNotFound.
func StoredBucket(ctx context.Context, s store.Store, bucket string) (StoredConfig, error) {
	return (&Configs{store: s}).Stored(ctx, bucket)
}

// markDeleted records that a bucket has been deleted, unless the settings are those of a later one.
func (c *Configs) markDeleted(ctx context.Context, bucket, uuid string) error {
	return catalog.IgnoreNotFound(c.Change(ctx, bucket, func(config *StoredConfig) {
		if config.Deleted == "" && cmp.Or(config.UUID, uuid) == uuid {
			*config = StoredConfig{Deleted: uuid}
		}
	}))
}

// NewDirectory returns the directory for the files of a new bucket. Engines leave some files of
// deleted buckets behind, such as the list of collections, and a new bucket with the same name must
// not pick them up.
func (c *Configs) NewDirectory(ctx context.Context, config cluster.BucketConfig) (string, error) {
	last, err := c.Stored(ctx, config.Name)
	if last.Deleted != "" {
		return config.Directory + "/after-" + last.Deleted[:min(8, len(last.Deleted))], nil
	}
	return config.Directory, catalog.IgnoreNotFound(err)
}

// Compaction returns a bucket's own compaction settings, zero values if it has none.
func (c *Configs) Compaction(ctx context.Context, bucket string) (disabled bool, threshold int) {
	stored, err := c.Stored(ctx, bucket)
	if err != nil || stored.Compaction == nil {
		return false, 0
	}
	return stored.Compaction.Disabled, stored.Compaction.Threshold
}

// TombstoneAge returns how long a bucket keeps tombstones.
func (c *Configs) TombstoneAge(ctx context.Context, bucket string) (time.Duration, error) {
	config, err := c.Config(ctx, bucket)
	return settings.TombstoneAge(config), err
}

// ShortensNewCopies reports whether new copies of a bucket would expire documents too early under
// its stored maximum TTLs: see [maxttl.Limits.ShortenNewCopies].
func (c *Configs) ShortensNewCopies(ctx context.Context, doc store.BucketDoc) (bool, error) {
	if len(doc.Collections) == 0 {
		return false, nil
	}
	config, err := c.Config(ctx, doc.Name)
	if err != nil {
		return false, err
	}
	limits, err := maxttl.Parse(settings.MaxTTL(config.BucketSettings), doc.Collections)
	return limits.ShortenNewCopies(), err
}

// DoubtTTLHistory records that a bucket's maximum TTLs may have been raised without the store's
// knowledge, as after a restore from a backup: see [maxttl.History.AfterRestore]. It does nothing
// if the store has no collections of the bucket.
func (c *Configs) DoubtTTLHistory(ctx context.Context, bucket string) error {
	doc, err := c.buckets.Get(ctx, bucket)
	if err != nil || len(doc.Collections) == 0 {
		return catalog.IgnoreNotFound(err)
	}
	limits, err := maxttl.Parse(0, doc.Collections)
	if err != nil {
		return nil //nolint:nilerr // an unreadable manifest is replaced with the servers', and must not stop the manager
	}
	return c.Change(ctx, bucket, func(stored *StoredConfig) { stored.TTLHistory = stored.TTLHistory.AfterRestore(limits) })
}

// Change edits the stored settings. If they were changed concurrently, edit is called again with
// the new ones.
func (c *Configs) Change(ctx context.Context, bucket string, edit func(*StoredConfig)) error {
	_, _, err := c.record(bucket).Update(ctx, func(config *StoredConfig, revision uint64) (record.Outcome, error) {
		if revision == 0 {
			return record.Leave, store.ErrNotFound
		}
		edit(config)
		return record.Put, nil
	})
	return err
}
