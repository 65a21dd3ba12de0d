package nodes

import (
	"cmp"
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file reads a bucket's settings from the engines, and corrects them on the engines. The
// decisions are made by package settings.

// ReportsOf returns the engines' statistics. It omits engines on which the bucket's kind differs
// from that in config.
func ReportsOf(running map[string]Running, config cluster.BucketConfig) settings.Reports {
	reports := settings.Reports{}
	for node, engine := range running {
		if engine.hasKindOf(config) {
			reports[node] = engine.stats
		}
	}
	return reports
}

func (r Running) hasKindOf(config cluster.BucketConfig) bool {
	return r.storage.kind == "" || r.storage.kind == storageOf(config).kind
}

// KeepSettings returns the settings for a new bucket that may already exist on some of the given
// nodes. It starts from the settings that the user has requested, which are passed in the parameter
// asked. It fills in the unspecified ones with the values that the bucket already has on those
// nodes.
func (c *Creator) KeepSettings(ctx context.Context, nodes []string, asked cluster.BucketConfig) (cluster.BucketConfig, error) {
	running, err := engineconn.OnNodes(nodes, "asking for the settings", func(node string) (Running, error) {
		engine, err := RunningOn(ctx, c.send, c.limits.Query, node, asked.Name)
		if engineconn.WithoutBucket(err) { // the engine has just restarted
			err = nil
		}
		return engine, err
	})
	if err != nil {
		return asked, err
	}
	config, err := keepSettings(running, asked)
	if err != nil {
		return asked, err
	}
	for _, node := range nodes {
		theirs := settings.Learn(cluster.BucketConfig{}, settings.Reports{node: running[node].stats})
		if !settings.LowersMaxTTL(theirs.BucketSettings, config.BucketSettings) {
			continue
		}
		if used, err := c.Used(ctx, node, config.Name); err != nil || used {
			return asked, cmp.Or(err,
				fmt.Errorf("%w: %s has documents in bucket %q, with max_ttl %s: create the bucket with that value, and then edit it",
					cluster.ErrInvalidSetting, node, config.Name, theirs.MaxTTL))
		}
	}
	return config, nil
}

// learn completes a bucket's stored configuration. For each setting that has no stored value, it
// saves the value that the engines agree on, once all servers have reported theirs.
func (c *Creator) learn(ctx context.Context, bucket, node string) error {
	stored, err := c.Config(ctx, bucket)
	if err != nil {
		return err
	}
	doc, err := c.buckets.Look(ctx, bucket)
	if err != nil {
		return err
	}
	running := c.reported.on(bucket, doc.Servers)
	// Learn the bucket's kind first, because it decides which settings apply.
	steps := []func(cluster.BucketConfig) cluster.BucketConfig{
		func(b cluster.BucketConfig) cluster.BucketConfig { return learnKind(running, len(doc.Servers), b) },
		func(b cluster.BucketConfig) cluster.BucketConfig {
			if reports := ReportsOf(running, b); len(reports) > 0 && len(reports) == len(doc.Servers) {
				return settings.Learn(b, reports)
			}
			return b
		},
	}
	for _, step := range steps {
		if step(stored) == stored {
			continue
		}
		if err := c.guard.Pass(ctx, Configure, bucket, node); err != nil { // an outdated store may know another bucket by this name
			return err
		}
		err := c.Change(ctx, bucket, func(config *StoredConfig) {
			if config.Deleted == "" {
				config.BucketConfig = step(config.BucketConfig)
				stored = config.BucketConfig
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckChoice checks an edit of a bucket's settings with [settings.CheckChoice], using the settings
// that the connected servers have reported.
func (c *Creator) CheckChoice(before, after cluster.BucketConfig, servers []string) error {
	return settings.CheckChoice(before, after, ReportsOf(c.reported.on(after.Name, servers), after))
}

// Correct applies a bucket's stored settings, except for the quota, to the engine of a node. If it
// is called for an edit, the last parameter lists the settings that the edit has changed.
//
// Correct reads the store while it holds the bucket's lock for the node, as [Creator.WithConfig]
// does, so that older settings never overwrite newer ones on that node.
func (c *Creator) Correct(ctx context.Context, bucket, node string, edited cluster.BucketSettings) error {
	ctx, cancel := context.WithTimeout(ctx, c.limits.Query)
	defer cancel()
	done, err := c.bucketLocks.Take(ctx, bucket, node)
	if err != nil {
		return err
	}
	defer done()
	config, err := c.Config(ctx, bucket)
	if err != nil {
		return err
	}
	engine, err := RunningOn(ctx, c.send, 0, node, bucket)
	if err != nil || !engine.hasKindOf(config) {
		return err
	}
	var refusal error
	corrections := settings.Corrections(config, engine.stats, edited)
	for _, s := range corrections {
		key, value := s.Parameter(config)
		refusal = cmp.Or(refusal, c.changeParameter(ctx, bucketOn{bucket, node}, engine.stats, key, value))
	}
	if len(corrections) > 0 {
		engine, err = RunningOn(ctx, c.send, 0, node, bucket)
	}
	if err == nil {
		c.reported.visit(bucketOn{bucket, node}, func(r *report) { r.Running, r.failure = engine, refusal })
	}
	return cmp.Or(refusal, err)
}

// correctIfNeeded corrects an engine whose reported settings differ from the stored ones.
func (c *Creator) correctIfNeeded(ctx context.Context, at bucketOn, engine Running) error {
	config, err := c.Config(ctx, at.bucket)
	if err != nil || !engine.hasKindOf(config) || len(settings.Corrections(config, engine.stats, cluster.BucketSettings{})) == 0 {
		return err
	}
	if err := c.guard.Pass(ctx, Configure, at.bucket, at.node); err != nil { // an adoption will read the engine's settings
		return err
	}
	if err := c.Correct(ctx, at.bucket, at.node, cluster.BucketSettings{}); err != nil {
		return err
	}
	c.log.With("part", "watcher", "bucket", at.bucket, "node", at.node).Warn("settings_corrected")
	return nil
}

// Join creates a bucket on nodes that are about to get copies of its vbuckets.
//
// A node may still have the bucket from an earlier time, and may have missed edits since. Join
// corrects such a node's settings. Otherwise it could, for example, apply an outdated maximum TTL
// to every document that it receives.
func (c *Creator) Join(ctx context.Context, nodes []string, config cluster.BucketConfig) error {
	made, err := c.TryOnAll(ctx, nodes, config)
	if err != nil {
		return err
	}
	_, err = engineconn.OnNodes(lists.Exclude(nodes, made...), "correcting the settings", func(node string) (struct{}, error) {
		return struct{}{}, c.Correct(ctx, config.Name, node, cluster.BucketSettings{})
	})
	return err
}
