package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Configs stores the settings of buckets, which are needed to create a bucket on a new or restarted node.
type Configs struct {
	store   store.Store
	buckets *store.Buckets
}

// configKey is the store's key for the settings that other nodes need to create the bucket.
func configKey(bucket string) string { return "bucket-config/" + bucket }

// StoredConfig is a bucket's settings as they are stored.
type StoredConfig struct {
	cluster.BucketConfig
	// TakenOver means that the bucket was taken over from a node that served it without a manager, and still has that node's settings.
	TakenOver bool `json:",omitempty"`
	// Compaction is nil if the bucket uses the cluster's settings.
	Compaction *cluster.BucketCompaction `json:",omitempty"`
	// Deleted is the UUID of the last bucket with this name if there is none now. The other fields are empty then.
	Deleted string `json:",omitempty"`
}

// SaveConfig stores the settings of a new bucket. It overwrites any left by an earlier attempt.
func (n *Configs) SaveConfig(ctx context.Context, config cluster.BucketConfig) error {
	return n.SaveTaken(ctx, config, false)
}

// SaveTaken is SaveConfig, and also stores whether the settings were taken over with the bucket.
func (n *Configs) SaveTaken(ctx context.Context, config cluster.BucketConfig, taken bool) error {
	return n.Save(ctx, StoredConfig{BucketConfig: config, TakenOver: taken})
}

// Save replaces the stored settings of a bucket.
func (n *Configs) Save(ctx context.Context, config StoredConfig) error {
	if err := n.requireFormat(ctx, config.BucketConfig); err != nil {
		return err
	}
	value, err := json.Marshal(config)
	if err != nil {
		return err
	}
	_, revision, err := n.store.Get(ctx, configKey(config.Name))
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	_, err = n.store.CompareAndSet(ctx, configKey(config.Name), value, revision)
	return err
}

// Config returns the settings that a bucket was created with.
func (n *Configs) Config(ctx context.Context, bucket string) (cluster.BucketConfig, error) {
	stored, err := n.Stored(ctx, bucket)
	return stored.BucketConfig, err
}

// TakenOver reports whether the bucket was taken over from a standalone node, and still has that node's settings.
func (n *Configs) TakenOver(ctx context.Context, bucket string) (bool, error) {
	stored, err := n.Stored(ctx, bucket)
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}
	return stored.TakenOver, err
}

// Stored returns a bucket's stored settings. It fails with store.ErrNotFound if there are none.
func (n *Configs) Stored(ctx context.Context, bucket string) (config StoredConfig, err error) {
	value, _, err := n.store.Get(ctx, configKey(bucket))
	if err != nil {
		return config, err
	}
	if err := json.Unmarshal(value, &config); err != nil {
		return config, &store.CorruptError{Key: configKey(bucket), Err: err}
	}
	if config.Deleted != "" {
		return config, fmt.Errorf("bucket %q: %w", bucket, store.ErrNotFound)
	}
	return config, nil
}

// forget notes that a bucket has been deleted.
func (n *Configs) forget(ctx context.Context, bucket, uuid string) error {
	err := n.Change(ctx, bucket, func(c *StoredConfig) { *c = StoredConfig{Deleted: uuid} })
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}
	return err
}

// NewDirectory returns the directory for the files of a new bucket. Engines leave some files of deleted buckets behind, such as the list
// of collections, and a new bucket with the same name must not pick them up.
func (n *Configs) NewDirectory(ctx context.Context, config cluster.BucketConfig) (string, error) {
	last, err := n.Stored(ctx, config.Name)
	switch {
	case last.Deleted != "":
		return config.Directory + "/after-" + last.Deleted[:min(8, len(last.Deleted))], nil
	case errors.Is(err, store.ErrNotFound):
		err = nil
	}
	return config.Directory, err
}

// Compaction returns a bucket's own compaction settings, zero values if it has none.
func (n *Configs) Compaction(ctx context.Context, bucket string) (disabled bool, threshold int) {
	stored, err := n.Stored(ctx, bucket)
	if err != nil || stored.Compaction == nil {
		return false, 0
	}
	return stored.Compaction.Disabled, stored.Compaction.Threshold
}

// Change edits the stored settings. If they were changed concurrently, edit is called again with the new ones.
func (n *Configs) Change(ctx context.Context, bucket string, edit func(c *StoredConfig)) error {
	for {
		value, revision, err := n.store.Get(ctx, configKey(bucket))
		if err != nil {
			return err
		}
		var config StoredConfig
		if err := json.Unmarshal(value, &config); err != nil {
			return &store.CorruptError{Key: configKey(bucket), Err: err}
		}
		edit(&config)
		if value, err = json.Marshal(config); err != nil {
			return err
		}
		_, err = n.store.CompareAndSet(ctx, configKey(bucket), value, revision)
		if !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
}

// requireFormat keeps older releases from opening the store if they would ignore one of the settings.
func (n *Configs) requireFormat(ctx context.Context, config cluster.BucketConfig) error {
	switch {
	case !storageOf(config).usual():
		return n.buckets.RequireBucketKinds(ctx)
	case config.Eviction == cluster.FullEviction:
		return n.buckets.RequireFullEviction(ctx)
	}
	return nil
}
