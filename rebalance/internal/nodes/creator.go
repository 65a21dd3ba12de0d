package nodes

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A restarted engine has no buckets until they are created again. The vbuckets then have their states from disk, so some may be active
// although another node has taken over. So creating a bucket does not let clients in. The janitor does that once it has checked the states.

// Creator creates buckets on nodes, and stores their settings.
type Creator struct{ nodes *Nodes }

// CreateOnAll creates a bucket on several nodes at once. It waits for nodes that are still loading the bucket, unless another node fails.
func (n *Creator) CreateOnAll(ctx context.Context, nodes []string, config cluster.BucketConfig) error {
	_, err := n.TryOnAll(ctx, nodes, config)
	return err
}

// UndoCreate cleans up after a failed creation: it deletes the bucket from the nodes in made, so that the next attempt does not find it. A
// bucket that is in the store is kept.
func (n *Creator) UndoCreate(ctx context.Context, made []string, bucket string) {
	if _, err := n.nodes.Buckets.Get(ctx, bucket); !errors.Is(err, store.ErrNotFound) {
		return
	}
	_, err := engineconn.OnNodes(made, "deleting the bucket", func(node string) (struct{}, error) {
		return struct{}{}, n.deleteEmpty(ctx, bucket, node)
	})
	n.logLeftover(bucket, err)
}

// logLeftover logs a failure to delete an empty bucket. The bucket does no harm, so the caller goes on.
func (n *Creator) logLeftover(bucket string, err error) {
	if err != nil {
		n.nodes.Log.With("part", "nodes").Warn("empty_bucket_left", "bucket", bucket, "err", err)
	}
}

func (n *Creator) deleteEmpty(ctx context.Context, bucket, node string) error {
	return n.onTurn(ctx, bucket, node, func(ctx context.Context) error {
		return enginecmd.Tell(ctx, n.nodes.send, n.nodes.Limits.Query, node, bucket, enginecmd.DeleteEmpty{Bucket: bucket})
	})
}

// copiesLeftOn returns the copies of a bucket that are left on a node that is not one of its servers. It has to open the bucket to see them, and deletes
// it again if there are none. If that is interrupted, the next call deletes it.
func (n *Creator) copiesLeftOn(ctx context.Context, node string, config cluster.BucketConfig) (map[uint16]kv.VBucketInfo, error) {
	at := bucketOn{config.Name, node}
	made, err := workercmd.WithTimeout(ctx, n.nodes.Limits.Ready, func(ctx context.Context) (bool, error) { return n.createOn(ctx, node, config) })
	made = made || n.nodes.Age.isOpened(at)
	defer func() { n.nodes.Age.setOpened(at, made && ctx.Err() != nil) }()
	if err != nil {
		return nil, err
	}
	copies, err := n.nodes.Age.CopiesOn(ctx, node, config.Name)
	if err == nil && made && len(copies) == 0 {
		n.logLeftover(config.Name, n.deleteEmpty(ctx, config.Name, node))
	}
	return copies, err
}

// TryOnAll is like [Creator.CreateOnAll], but also returns the nodes that did not have the bucket before.
func (n *Creator) TryOnAll(ctx context.Context, nodes []string, config cluster.BucketConfig) (made []string, err error) {
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	var mu sync.Mutex
	_, err = engineconn.OnNodes(nodes, "creating the bucket", func(node string) (struct{}, error) {
		isNew, err := n.createOn(ctx, node, config)
		if isNew {
			mu.Lock()
			made = append(made, node)
			mu.Unlock()
		}
		if err != nil {
			giveUp()
		}
		return struct{}{}, err
	})
	var failed *cluster.NodesError
	if errors.As(err, &failed) {
		if causes := slices.DeleteFunc(slices.Clone(failed.Failed), onlyWaited); len(causes) > 0 {
			return made, &cluster.NodesError{Doing: failed.Doing, Failed: causes}
		}
	}
	return made, err
}

// onlyWaited reports whether a node had not failed, but was not ready yet when the wait ended.
func onlyWaited(e *cluster.NodeError) bool {
	return errors.Is(e, mcbp.StatusTemporaryFailure) || errors.Is(e, context.Canceled)
}

// createOn creates a bucket on a node unless it exists, and returns when it has been loaded from disk. Documents that were flushed or
// deleted with their bucket while the node was away are erased first.
func (n *Creator) createOn(ctx context.Context, node string, config cluster.BucketConfig) (made bool, err error) {
	err = n.onTurn(ctx, config.Name, node, func(ctx context.Context) (err error) {
		made, err = n.create(ctx, node, config)
		return err
	})
	return made, err
}

// onTurn calls f once no other attempt to create, change or delete the bucket on the node is running. Both may take as long as a warm-up.
func (n *Creator) onTurn(ctx context.Context, bucket, node string, f func(ctx context.Context) error) error {
	return n.nodes.Warmups.Await(ctx, node, []string{bucket}, func(ctx context.Context) error {
		done, err := n.nodes.creating.Take(ctx, bucket, node)
		if err != nil {
			return err
		}
		defer done()
		return f(ctx)
	})
}

// create reports whether the bucket is new on the node. After an error, the bucket may or may not exist. The caller must hold the bucket's lock for the
// node.
func (n *Creator) create(ctx context.Context, node string, config cluster.BucketConfig) (made bool, err error) {
	if err := n.checkOwner(ctx, node, config.Name); err != nil {
		return false, err
	}
	is, err := n.Open(ctx, n.nodes.send, node, config)
	switch {
	case is.State != "":
		return !is.Found, &cluster.BucketStateError{Bucket: config.Name, State: is.State}
	case err != nil || !is.Found:
		return !is.Found, err
	case is.VBuckets > 0 && is.VBuckets < config.VBuckets:
		return false, &cluster.BucketSizeError{Bucket: config.Name, Has: is.VBuckets, Needed: config.VBuckets}
	}
	return false, n.checkPublisher(ctx, publish.Parse(is.Map, config.Name), node, config.Name)
}

// CreateAgain is [Creator.LoadAgain] for callers that have other work, and try again later. It doesn't wait for the end of a long warm-up.
func (n *Creator) CreateAgain(ctx context.Context, bucket, node string) error {
	ctx, cancel := context.WithTimeout(ctx, n.nodes.Limits.Ready)
	defer cancel()
	return n.LoadAgain(ctx, bucket, node)
}

// LoadAgain recreates a bucket on a node that has lost it, and returns when the copies have been loaded from the node's disk.
func (n *Creator) LoadAgain(ctx context.Context, bucket, node string) error {
	return n.onTurn(ctx, bucket, node, func(ctx context.Context) error {
		config, err := n.Config(ctx, bucket) // read under the lock, because the bucket may have been deleted while we waited
		if err != nil {
			return err
		}
		_, err = n.create(ctx, node, config)
		return err
	})
}

// oneWarmUpTaskPerShard comes before the other parameters for CREATE_BUCKET. By default, an 8.0 engine with fewer reader threads than
// shards loads several shards in one task, and stops that task at the first shard without vbuckets. The documents of the skipped shards are
// on disk, but clients are told that they don't exist.
const oneWarmUpTaskPerShard = "warmup_backfill_task_shard_ratio=1.0;"

// Open creates a bucket that may go on to serve clients, so that it has its collections and warms up completely.
func (n *Creator) Open(ctx context.Context, send enginecmd.Send, node string, config cluster.BucketConfig) (enginecmd.Created, error) {
	collections, err := n.collections(ctx, config.Name)
	if err != nil {
		return enginecmd.Created{}, err
	}
	order := enginecmd.Create{Bucket: config.Name, Config: collections + EngineConfig(config)}
	complete := order
	complete.Config = oneWarmUpTaskPerShard + order.Config
	is, err := enginecmd.CreateBucket(ctx, send, node, complete)
	if errors.Is(err, mcbp.StatusNotStored) { // engines 7.2 and older may refuse settings that they don't know
		return enginecmd.CreateBucket(ctx, send, node, order)
	}
	return is, err
}

// collections returns the parameter for CREATE_BUCKET that lists the bucket's collections. Engines from 8.0 on don't store the list on
// disk, and older ones ignore ours.
func (n *Creator) collections(ctx context.Context, bucket string) (string, error) {
	doc, err := n.nodes.Buckets.Get(ctx, bucket)
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}
	if err != nil || len(doc.Collections) == 0 {
		return "", err
	}
	return "collection_manifest=" + base64.RawURLEncoding.EncodeToString(doc.Collections) + ";", nil
}

// EngineConfig returns the parameters for CREATE_BUCKET. Clients are let in later, once the vbuckets exist.
func EngineConfig(b cluster.BucketConfig) string {
	directory := kv.EscapeConfig(b.Directory + "/" + b.Name)
	kind := fmt.Sprintf("persistent;item_eviction_policy=%s", settings.Eviction(b))
	if b.Kind == cluster.Ephemeral {
		// By default, tombstones are purged after a minute. A replica or a backup that is older would have to start from zero.
		kind = fmt.Sprintf("ephemeral;ephemeral_full_policy=%s;ephemeral_metadata_purge_age=86400", settings.Eviction(b))
	}
	// By default, engines refuse durable writes with three replicas, and that can't be changed later. Engines from 7.6 on also send ten
	// NOOPs a second over every replication, which would be half of the manager's load on an idle cluster. Values that may contain a user's
	// semicolon come last, because 8.0 engines end the value there.
	return fmt.Sprintf("max_size=%d;backend=%s;max_vbuckets=%d;"+
		"data_traffic_enabled=false;bucket_type=%s;compression_mode=passive;"+
		"conflict_resolution_type=seqno;failpartialwarmup=false;sync_writes_max_allowed_replicas=3;dcp_noop_tx_interval=1;ht_locks=47;max_num_workers=3;"+
		"couch_bucket=%s;dbname=%s;alog_path=%s/access.log",
		b.QuotaBytes, kv.EscapeConfig(cmp.Or(b.Backend, couchstore)), b.VBuckets, kind, kv.EscapeConfig(b.Name), directory, directory)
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
func (n *Creator) SaveConfig(ctx context.Context, config cluster.BucketConfig) error {
	return n.SaveTaken(ctx, config, false)
}

// SaveTaken is SaveConfig, and also stores whether the settings were taken over with the bucket.
func (n *Creator) SaveTaken(ctx context.Context, config cluster.BucketConfig, taken bool) error {
	return n.Save(ctx, StoredConfig{BucketConfig: config, TakenOver: taken})
}

// Save replaces the stored settings of a bucket.
func (n *Creator) Save(ctx context.Context, config StoredConfig) error {
	if err := n.requireFormat(ctx, config.BucketConfig); err != nil {
		return err
	}
	value, err := json.Marshal(config)
	if err != nil {
		return err
	}
	_, revision, err := n.nodes.Store.Get(ctx, configKey(config.Name))
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	_, err = n.nodes.Store.CompareAndSet(ctx, configKey(config.Name), value, revision)
	return err
}

// Config returns the settings that a bucket was created with.
func (n *Creator) Config(ctx context.Context, bucket string) (cluster.BucketConfig, error) {
	stored, err := n.Stored(ctx, bucket)
	return stored.BucketConfig, err
}

// TakenOver reports whether the bucket was taken over from a standalone node, and still has that node's settings.
func (n *Creator) TakenOver(ctx context.Context, bucket string) (bool, error) {
	stored, err := n.Stored(ctx, bucket)
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}
	return stored.TakenOver, err
}

// Stored returns a bucket's stored settings. It fails with store.ErrNotFound if there are none.
func (n *Creator) Stored(ctx context.Context, bucket string) (config StoredConfig, err error) {
	value, _, err := n.nodes.Store.Get(ctx, configKey(bucket))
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
func (n *Creator) forget(ctx context.Context, bucket, uuid string) error {
	err := n.Change(ctx, bucket, func(c *StoredConfig) { *c = StoredConfig{Deleted: uuid} })
	if errors.Is(err, store.ErrNotFound) {
		err = nil
	}
	return err
}

// NewDirectory returns the directory for the files of a new bucket. Engines leave some files of deleted buckets behind, such as the list
// of collections, and a new bucket with the same name must not pick them up.
func (n *Creator) NewDirectory(ctx context.Context, config cluster.BucketConfig) (string, error) {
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
func (n *Creator) Compaction(ctx context.Context, bucket string) (disabled bool, threshold int) {
	stored, err := n.Stored(ctx, bucket)
	if err != nil || stored.Compaction == nil {
		return false, 0
	}
	return stored.Compaction.Disabled, stored.Compaction.Threshold
}

// Change edits the stored settings. If they were changed concurrently, edit is called again with the new ones.
func (n *Creator) Change(ctx context.Context, bucket string, edit func(c *StoredConfig)) error {
	for {
		value, revision, err := n.nodes.Store.Get(ctx, configKey(bucket))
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
		_, err = n.nodes.Store.CompareAndSet(ctx, configKey(bucket), value, revision)
		if !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
}

// SetQuota sets the bucket's memory quota on a node. It reads the quota while it holds the bucket's lock for the node, so that an older quota never
// overwrites a newer one.
func (n *Creator) SetQuota(ctx context.Context, bucket, node string) error {
	ctx, cancel := context.WithTimeout(ctx, n.nodes.Limits.Query)
	defer cancel()
	done, err := n.nodes.creating.Take(ctx, bucket, node)
	if err != nil {
		return err
	}
	defer done()
	config, err := n.Config(ctx, bucket)
	if err != nil {
		return err
	}
	return enginecmd.Tell(ctx, n.nodes.send, n.nodes.Limits.Query, node, bucket, enginecmd.SetQuota{Bytes: config.QuotaBytes})
}

// QuotaOn returns a bucket's quota on a node, 0 if the node doesn't say.
func (n *Creator) QuotaOn(ctx context.Context, node, bucket string) (quota int64, err error) {
	all, err := enginecmd.Ask(ctx, n.nodes.send, n.nodes.Limits.Query, node, bucket, enginecmd.ReadStats{})
	for _, stat := range all {
		if stat[0] == "ep_max_size" {
			quota, _ = strconv.ParseInt(stat[1], 10, 64)
		}
	}
	if engineconn.NotOffered(err) {
		err = nil
	}
	return quota, err
}

// Used reports whether any vbucket of a bucket on a node has ever had a document.
func (n *Creator) Used(ctx context.Context, node, bucket string) (bool, error) {
	copies, err := enginecmd.Ask(ctx, n.nodes.send, n.nodes.Limits.Query, node, bucket, enginecmd.ReadCopies{Items: true})
	for _, is := range copies {
		if is.HighSeqno > 0 {
			return true, err
		}
	}
	return false, err
}

// checkOwner refuses a node that must be left alone, before anything is changed there.
func (n *Creator) checkOwner(ctx context.Context, node, bucket string) error {
	err := n.nodes.Guard.Pass(ctx, create, bucket, node)
	var taken *cluster.NodeTakenError
	if !errors.As(err, &taken) {
		return err
	}
	text, _ := enginecmd.Ask(ctx, n.nodes.send, 0, node, bucket, enginecmd.ReadMap{}) // the bucket may have no map
	if m := publish.Parse(text, bucket); m.UUID != "" {
		return &cluster.BucketTakenError{Bucket: bucket, Node: node, UUID: m.UUID, Cluster: taken.Cluster, Taken: taken}
	}
	return taken
}

// checkPublisher refuses an existing bucket whose map has another UUID: one published by a manager that gives engines no identity, or by
// the node itself. A bucket left by our own earlier attempt has no map.
func (n *Creator) checkPublisher(ctx context.Context, published publish.Published, node, bucket string) error {
	uuid := published.UUID
	if uuid == "" {
		return nil
	}
	doc, err := n.nodes.Buckets.Get(ctx, bucket)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	switch {
	case uuid == doc.UUID:
		return nil
	case published.Standalone:
		return &cluster.SeparateBucketsError{Bucket: bucket, Nodes: []string{node}, Exists: true}
	}
	return &cluster.BucketTakenError{Bucket: bucket, Node: node, UUID: uuid}
}
