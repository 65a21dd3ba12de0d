package nodes

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A restarted engine has no buckets until they are recreated. The vbuckets then load their states
// from disk, so some may be active although another node has taken over. For that reason, creating
// a bucket does not admit clients. The janitor admits them once it has checked the states.

// Creator creates buckets on nodes, with the settings in Configs.
type Creator struct {
	Configs

	members  *catalog.Members
	router   *Router
	guard    *Guard
	mirror   *mirror.Service
	warmups  *Warmups
	reported *Reported
	// beforeLoad is [Options].BeforeLoad.
	beforeLoad func(ctx context.Context, node string)
	toWatcher  func(msg any)
	send       enginecmd.Send
	limits     *cluster.Limits
	log        *slog.Logger
	// bucketLocks has the locks for creating, changing or deleting a whole bucket on a node.
	bucketLocks *enginecmd.KeyedLock
	// missedQuotas is a set of [bucketOn] keys. It has a key for each bucket on a node that has
	// missed an edit of the bucket's quota.
	missedQuotas sync.Map
	// deleted is called when a bucket has been removed from the store.
	deleted func(bucket string)
}

// CreateOnAll creates a bucket on several nodes at once. It waits for nodes that are still loading
// the bucket, unless another node fails.
func (c *Creator) CreateOnAll(ctx context.Context, nodes []string, config cluster.BucketConfig) error {
	_, err := c.TryOnAll(ctx, nodes, config)
	return err
}

// UndoCreate cleans up after a failed creation: it deletes the bucket from the nodes that the
// argument made lists, so that the next attempt does not find it. A bucket that is in the store is
// kept.
func (c *Creator) UndoCreate(ctx context.Context, made []string, bucket string) {
	if _, err := c.buckets.Get(ctx, bucket); !errors.Is(err, store.ErrNotFound) {
		return
	}
	_, err := engineconn.OnNodes(made, "deleting the bucket", func(node string) (struct{}, error) {
		return struct{}{}, c.deleteEmpty(ctx, bucket, node)
	})
	c.logLeftover(bucket, err)
}

// logLeftover logs a failure to delete an empty bucket. The bucket does no harm, so the caller
// continues.
func (c *Creator) logLeftover(bucket string, err error) {
	if err != nil {
		c.log.With("part", "nodes").Warn("empty_bucket_left", "bucket", bucket, "err", err)
	}
}

func (c *Creator) deleteEmpty(ctx context.Context, bucket, node string) error {
	return c.withLock(ctx, bucket, node, func(ctx context.Context) error {
		return enginecmd.Exec(ctx, c.send, c.limits.Query, node, bucket, enginecmd.DeleteEmpty{Bucket: bucket})
	})
}

// TryOnAll is like [Creator.CreateOnAll], but also returns the nodes that did not have
// the bucket before.
func (c *Creator) TryOnAll(ctx context.Context, nodes []string, config cluster.BucketConfig) (made []string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	_, err = engineconn.OnNodes(nodes, "creating the bucket", func(node string) (struct{}, error) {
		isNew, err := c.createOn(ctx, node, config)
		if isNew {
			mu.Lock()
			made = append(made, node)
			mu.Unlock()
		}
		if err != nil {
			cancel()
		}
		return struct{}{}, err
	})
	if failed, ok := errors.AsType[*cluster.NodesError](err); ok {
		if causes := slices.DeleteFunc(slices.Clone(failed.Failed), stillLoading); len(causes) > 0 {
			return made, &cluster.NodesError{Doing: failed.Doing, Failed: causes}
		}
	}
	return made, err
}

// stillLoading reports whether e only means that the node was not ready yet when the wait ended,
// not that it failed.
func stillLoading(e *cluster.NodeError) bool {
	return errors.Is(e, mcbp.StatusTemporaryFailure) || errors.Is(e, context.Canceled)
}

// createOn creates a bucket on a node unless it exists, and returns when it has been loaded from
// disk. Documents that were flushed or deleted with their bucket while the node was away are erased
// first.
func (c *Creator) createOn(ctx context.Context, node string, config cluster.BucketConfig) (made bool, err error) {
	err = c.withLock(ctx, config.Name, node, func(ctx context.Context) (err error) {
		made, err = c.create(ctx, node, config)
		return err
	})
	return made, err
}

// withLock calls f once no other attempt to create, change or delete the bucket on the node is
// running. The wait and f may each take as long as a warm-up.
func (c *Creator) withLock(ctx context.Context, bucket, node string, f func(ctx context.Context) error) error {
	return c.warmups.Await(ctx, node, []string{bucket}, func(ctx context.Context) error {
		done, err := c.bucketLocks.Take(ctx, bucket, node)
		if err != nil {
			return err
		}
		defer done()
		return f(ctx)
	})
}

// create creates the bucket on the node, and reports whether it is new there. After an error, the
// bucket may or may not exist. The caller must hold the bucket's lock for the node.
func (c *Creator) create(ctx context.Context, node string, config cluster.BucketConfig) (made bool, err error) {
	if err := c.checkOwner(ctx, node, config.Name); err != nil {
		return false, err
	}
	created, err := c.Open(ctx, c.send, node, config)
	switch {
	case created.State != "":
		return !created.Found, &cluster.BucketStateError{Bucket: config.Name, State: created.State}
	case err != nil || !created.Found:
		return !created.Found, err
	case created.VBuckets > 0 && created.VBuckets < config.VBuckets:
		return false, &cluster.BucketSizeError{Bucket: config.Name, Has: created.VBuckets, Needed: config.VBuckets}
	}
	return false, c.checkPublisher(ctx, publish.Parse(created.Map, config.Name), node, config.Name)
}

// CreateAgain is [Creator.LoadAgain] for callers that retry later. It doesn't wait for the end of a
// long warm-up.
func (c *Creator) CreateAgain(ctx context.Context, bucket, node string) error {
	ctx, cancel := context.WithTimeout(ctx, c.limits.Ready)
	defer cancel()
	return c.LoadAgain(ctx, bucket, node)
}

// LoadAgain creates a bucket again on a node whose engine no longer has it, as after a restart. It
// returns once the engine has loaded the bucket's data from disk.
func (c *Creator) LoadAgain(ctx context.Context, bucket, node string) error {
	return c.withLock(ctx, bucket, node, func(ctx context.Context) error {
		if err := c.recall(ctx, bucket, node); err != nil {
			return err
		}
		config, err := c.Config(ctx, bucket) // read under the lock, because the bucket may have been deleted while we waited
		if err != nil {
			return err
		}
		_, err = c.create(ctx, node, config)
		return err
	})
}

// oneWarmUpTaskPerShard is a parameter for CREATE_BUCKET that makes the engine load each shard in a
// task of its own. It comes before the other parameters. By default, an 8.0 engine with fewer
// reader threads than shards loads several shards in one task, and stops that task at the first
// shard without vbuckets. The documents of the skipped shards are on disk, but clients are told
// that they don't exist.
const oneWarmUpTaskPerShard = "warmup_backfill_task_shard_ratio=1.0;"

// refuseFutureCAS is a parameter for CREATE_BUCKET. It makes engines from 8.0 on refuse a write
// whose CAS lies more than 65 minutes in the future. A CAS is a timestamp, so accepting such a
// write would push the vbucket's clock forward. Replicated writes are still accepted.
const refuseFutureCAS = "hlc_invalid_strategy=error;"

// Open creates a bucket on a node, with the engine parameters that it needs to serve clients. These
// include the bucket's collections, and [oneWarmUpTaskPerShard].
func (c *Creator) Open(ctx context.Context, send enginecmd.Send, node string, config cluster.BucketConfig) (enginecmd.Created, error) {
	collections, err := c.collections(ctx, config.Name, node)
	if err != nil {
		return enginecmd.Created{}, err
	}
	if c.beforeLoad != nil {
		c.beforeLoad(ctx, node)
	}
	order := enginecmd.Create{Bucket: config.Name, Config: collections + EngineConfig(config), HasManifest: collections != ""}
	complete := order
	complete.Config = oneWarmUpTaskPerShard + refuseFutureCAS + order.Config
	created, err := enginecmd.CreateBucket(ctx, send, node, complete)
	if errors.Is(err, mcbp.StatusNotStored) { // engines 7.2 and older may refuse settings that they don't know
		created, err = enginecmd.CreateBucket(ctx, send, node, order)
	}
	return created, withDirectory(err, config)
}

// withDirectory adds a hint to the error from creating a bucket, if the bucket's directory lies
// outside the engine's own data folder. The engine probably can't write to that directory, but it
// only reports a "generic failure" in that case.
func withDirectory(err error, config cluster.BucketConfig) error {
	if !errors.Is(err, mcbp.StatusNotStored) || filepath.IsLocal(config.Directory) || config.Directory == "" {
		return err
	}
	return fmt.Errorf("the engine may be unable to write to the directory %s, which its systemd unit has to list in ReadWritePaths: %w",
		config.Directory, err)
}

// collections returns the parameter for CREATE_BUCKET that holds the bucket's collections manifest.
// Engines from 8.0 on need it, and older engines ignore it.
//
// The result is empty if the stored manifest could make the node's copies diverge or drop
// collections. The node then gets the manifest later.
func (c *Creator) collections(ctx context.Context, bucket, node string) (string, error) {
	doc, err := c.buckets.Get(ctx, bucket)
	name := c.members.OwnName(node)
	// Send no manifest to a node that isn't one of the bucket's servers. It may have old active
	// copies, which would apply the manifest and so diverge from the real actives.
	if err != nil || len(doc.Collections) == 0 || !slices.Contains(doc.Servers, name) {
		return "", catalog.IgnoreNotFound(err)
	}
	record, unreadable := collections.ParseRecord(doc.Collections)
	// The engine drops every collection that the manifest lacks. So only send the manifest if this
	// node has already received it once, and the store is up to date.
	if unreadable == nil && record.IsOn(name) && c.guard.Pass(ctx, Change, bucket, "") == nil {
		return "collection_manifest=" + base64.RawURLEncoding.EncodeToString(record.Text()) + ";", nil
	}
	return "", nil // the announcer sends it, or logs why not
}

// EngineConfig returns the parameters for CREATE_BUCKET. They disable client traffic, which the
// manager enables once the vbuckets exist.
func EngineConfig(b cluster.BucketConfig) string {
	directory := kv.EscapeConfig(b.Directory + "/" + b.Name)
	// Among other things, these parameters override two of the engine's defaults:
	//   - By default, it refuses durable writes with three replicas. That limit can't be changed
	//     once the bucket exists.
	//   - From 7.6 on, it sends ten NOOPs a second over every replication, which would make up half
	//     of the manager's load on an idle cluster.
	//
	// The paths come last, so that a semicolon in them can't corrupt the other parameters. An 8.0
	// engine treats even an escaped semicolon as a separator.
	return settings.EngineParameters(b) + purgeInterval(b) + "data_traffic_enabled=false;failpartialwarmup=false;" +
		"sync_writes_max_allowed_replicas=3;dcp_noop_tx_interval=1;ht_locks=47;max_num_workers=3;" +
		fmt.Sprintf("couch_bucket=%s;dbname=%s;alog_path=%s/access.log", kv.EscapeConfig(b.Name), directory, directory)
}

// purgeInterval returns the parameter that sets how often a bucket with [cluster.AutoDelete] purges
// tombstones. A purge visits every document, so the interval grows with the quota, up to a minute.
func purgeInterval(b cluster.BucketConfig) string {
	if b.Eviction != cluster.AutoDelete {
		return ""
	}
	const quotaPerSecond = 16 << 20
	return fmt.Sprintf("ephemeral_metadata_purge_interval=%d;", min(max(b.QuotaBytes/quotaPerSecond, 2), 60))
}

// WithConfig reads a bucket's stored settings, and passes them to a function that applies them to a
// node. It holds a lock on that bucket and node throughout, so that a slow caller can't overwrite
// newer settings on the node with older ones.
func (c *Creator) WithConfig(ctx context.Context, bucket, node string, change func(context.Context, cluster.BucketConfig) error) error {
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
	return change(ctx, config)
}

// QuotaOn returns a bucket's quota on a node, or 0 if the node doesn't report it.
func (c *Creator) QuotaOn(ctx context.Context, node, bucket string) (quota int64, err error) {
	stats, err := StatsOn(ctx, c.send, c.limits.Query, node, bucket, "")
	quota = stats.Int(stat.Quota)
	if engineconn.NotOffered(err) {
		err = nil
	}
	return quota, err
}

// Used reports whether any vbucket of a bucket on a node has ever had a document.
func (c *Creator) Used(ctx context.Context, node, bucket string) (bool, error) {
	copies, err := enginecmd.Ask(ctx, c.send, c.limits.Query, node, bucket, enginecmd.ReadCopies{Items: true})
	for _, info := range copies {
		if info.HighSeqno > 0 {
			return true, err
		}
	}
	return false, err
}

// checkOwner returns an error if [Guard.Pass] doesn't allow the bucket to be created on a node, for
// example because the node belongs to another cluster. It is called before anything is changed on
// the node.
func (c *Creator) checkOwner(ctx context.Context, node, bucket string) error {
	err := c.guard.Pass(ctx, create, bucket, node)
	taken, ok := errors.AsType[*cluster.NodeTakenError](err)
	if !ok || taken.CouchbaseServer {
		return err
	}
	text, _ := enginecmd.Ask(ctx, c.send, 0, node, bucket, enginecmd.ReadMap{}) // the bucket may have no map
	if m := publish.Parse(text, bucket); m.UUID != "" {
		return &cluster.BucketTakenError{Bucket: bucket, Node: node, UUID: m.UUID, Cluster: taken.Cluster, Taken: taken}
	}
	return taken
}

// checkPublisher returns an error if a node already has a bucket of this name that isn't ours. It
// detects that from the node's vbucket map, whose bucket UUID then differs from the one in the
// store. There are two ways for a node to get such a map:
//   - It has run without a manager, and has published the map itself.
//   - Another manager uses the node, but doesn't mark engines as its own, so [Creator.checkOwner]
//     couldn't detect it.
//
// A bucket left behind by our own earlier attempt passes the check, because it has no map.
func (c *Creator) checkPublisher(ctx context.Context, published publish.Published, node, bucket string) error {
	uuid := published.UUID
	if uuid == "" {
		return nil
	}
	doc, err := c.buckets.Get(ctx, bucket)
	if catalog.IgnoreNotFound(err) != nil {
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
