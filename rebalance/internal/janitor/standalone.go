package janitor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A node that was started without a manager serves standalone buckets: all vbuckets are active
// there, and the node generates the map for clients itself. A cluster takes over such a bucket with
// its documents, and the next rebalance builds the replicas. An empty bucket is ignored. Documents
// on several nodes are never merged.

// bucketExists is the error for creating a bucket under a name that is taken.
type bucketExists string

func (e bucketExists) Error() string { return fmt.Sprintf("bucket %q exists", string(e)) }

// Is makes the error match both [cluster.ErrExists] and [store.ErrConflict]. The error doesn't
// simply wrap ErrConflict, because that error's text is about concurrent writes.
func (e bucketExists) Is(target error) bool {
	return target == cluster.ErrExists || target == store.ErrConflict
}

// Standalone finds the buckets that members were serving on their own, without a manager,
// and turns them into buckets of the cluster.
type Standalone struct {
	*Parts
	// mu is held while a bucket is being taken over. The field logged has, by bucket, the reason
	// that was last logged for not taking the bucket over.
	mu     sync.Mutex
	logged map[string]string
	// separate holds, by name, the buckets that exist independently on several members, or on a
	// member and in the cluster. The cluster can't adopt them, because their documents would have
	// to be merged.
	separate atomic.Pointer[map[string]*cluster.SeparateBucketsError]
}

// takenOverReplicas is the number of replicas of a bucket that is taken over, unless the user
// chooses another.
const takenOverReplicas = 1

// takeAll tries to add to the cluster each non-empty bucket that a member has been serving without
// a manager, unless the cluster already has a bucket of that name.
func (b *Standalone) takeAll(ctx context.Context) {
	separate := map[string]*cluster.SeparateBucketsError{}
	defer func() { b.separate.Store(&separate) }()
	for _, bucket := range b.Engines.StandaloneBuckets(settings.NamesOf(b.Members.Active())...) {
		b.mu.Lock()
		_, err := b.take(ctx, cluster.BucketConfig{Name: bucket, Replicas: takenOverReplicas}, true)
		if err == nil {
			err = b.checkOutsiders(ctx, bucket)
		}
		if separateBucketsError := (*cluster.SeparateBucketsError)(nil); errors.As(err, &separateBucketsError) {
			separate[bucket] = separateBucketsError
		}
		text := ""
		if err != nil {
			text = err.Error()
		}
		changed := b.logged[bucket] != text
		b.logged[bucket] = text
		b.mu.Unlock()
		if err != nil && changed && ctx.Err() == nil {
			b.Log.With("part", "janitor", "bucket", bucket).Warn("bucket_not_taken_over", "err", err)
		}
	}
}

// checkOutsiders returns a *[cluster.SeparateBucketsError] if a bucket has documents on members
// that are not among its servers.
func (b *Standalone) checkOutsiders(ctx context.Context, bucket string) error {
	doc, err := b.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil //nolint:nilerr // the bucket doesn't exist, or the janitor's run reports the error
	}
	nodes := slices.DeleteFunc(b.Members.Active(), func(n cluster.Node) bool { return slices.Contains(doc.Servers, n.Name) })
	found, err := b.find(ctx, bucket, nodes)
	if len(found) == 0 {
		return err
	}
	return &cluster.SeparateBucketsError{Bucket: bucket, Nodes: slices.Sorted(maps.Keys(found)), Exists: true}
}

// Contested returns the members that have data in a bucket of their own, which the cluster can't
// adopt because another bucket has the same name. Each entry gives the reason.
func (b *Standalone) Contested() (members []cluster.ContestedMember) {
	separate := b.separate.Load()
	if separate == nil {
		return nil
	}
	for _, bucket := range slices.Sorted(maps.Keys(*separate)) {
		for _, node := range (*separate)[bucket].Nodes {
			members = append(members, cluster.ContestedMember{Node: node, Reason: (*separate)[bucket].Error()})
		}
	}
	return members
}

// take turns a bucket that a member has been serving without a manager into a bucket of the
// cluster, provided that it has documents. The caller must hold b.mu.
//
// The janitor sets anySize when it acts on its own, without any settings from the user. The bucket
// then keeps its number of vbuckets, and the user can supply the other settings later: see
// [Standalone.TakeOrConfigure].
func (b *Standalone) take(ctx context.Context, config cluster.BucketConfig, anySize bool) (taken bool, err error) {
	if _, err := b.Buckets.Get(ctx, config.Name); !errors.Is(err, store.ErrNotFound) {
		return false, err
	}
	found, err := b.find(ctx, config.Name, b.Members.Active())
	if err != nil || len(found) == 0 {
		return false, err
	}
	holders := slices.Sorted(maps.Keys(found))
	if len(holders) > 1 {
		return false, &cluster.SeparateBucketsError{Bucket: config.Name, Nodes: holders}
	}
	if err := checkTakeOver(config); err != nil {
		return false, err
	}
	node, published := holders[0], found[holders[0]]
	size := len(published.VBuckets.Map)
	if anySize {
		config.VBuckets = size
	}
	if size != config.VBuckets {
		return false, &cluster.NodeError{
			Node: node, Err: &cluster.BucketSizeError{Bucket: config.Name, Has: size, Needed: config.VBuckets, Documents: true},
		}
	}
	if config, err = settings.CheckBucket(config); err != nil {
		return false, err
	}
	if quota, err := b.Creator.QuotaOn(ctx, node, config.Name); err != nil {
		return false, err
	} else if quota > config.QuotaBytes { // the documents may not fit into a lower quota
		config.QuotaBytes = quota
	}
	if err := b.Creator.Save(ctx, nodes.StoredConfig{BucketConfig: config, TakenOver: anySize}); err != nil {
		return false, err
	}
	doc, err := b.Buckets.Create(ctx, store.BucketDoc{
		Name: config.Name, UUID: published.UUID, VBuckets: size, Replicas: config.Replicas, Servers: []string{node},
		// Don't give the chains empty slots for the missing replicas. Empty slots would count
		// towards the size of the majority, and so block durable writes.
		Map:     slices.Repeat(vbmap.Map{{node}}, size).Clone(),
		Clients: b.Publisher.Clients(ctx, config.Name, nil, []string{node}),
	})
	if err != nil {
		return false, err
	}
	b.Log.With("part", "janitor", "bucket", doc.Name).Info("bucket_taken_over", "node", node, "vbuckets", size)
	b.Events.Publish(cluster.BucketCreated{Bucket: doc.Name, At: time.Now()})
	// Publish the map before any vbucket moves away. Until the node has a manager's map, it lets
	// clients in by itself after a restart, and might serve vbuckets that have moved.
	b.Buckets.TryPublish(ctx, doc.Name, b.Log.With("part", "janitor", "bucket", doc.Name))
	return true, b.Workers.Start(ctx, doc.Name, doc.Servers)
}

// checkTakeOver checks the settings in a request to create a bucket whose documents already exist
// on a standalone node. It rejects the settings that can't be changed for existing documents. It
// also rejects a maximum TTL, which has to be set by a later edit, because applying it to those
// documents needs the operator's consent.
func checkTakeOver(config cluster.BucketConfig) error {
	if config.Kind == cluster.Ephemeral || settings.Backend(config) != "" ||
		settings.WithoutDefaults(config.BucketSettings).ConflictResolution != "" {
		return fmt.Errorf("%w: a node has documents in bucket %q, whose conflict resolution, kind and back end cannot be changed",
			cluster.ErrInvalidSetting, config.Name)
	}
	if settings.MaxTTL(config.BucketSettings) > 0 {
		return fmt.Errorf("%w: a node has documents in bucket %q: create the bucket without max_ttl, and then edit it",
			cluster.ErrInvalidSetting, config.Name)
	}
	return settings.CheckNewDirectory(config.Directory)
}

// find returns the members that serve the bucket without a manager, and have documents in it. It
// maps each of them to the bucket configuration that the member gives to clients.
func (b *Standalone) find(ctx context.Context, bucket string, members []cluster.Node) (map[string]*publish.Published, error) {
	var ask []string
	for _, node := range members {
		_ = b.Guard.Pass(ctx, nodes.TakeOver, "", node.Name) // queries the node unless that has been done
		if slices.Contains(b.Engines.StandaloneBuckets(node.Name), bucket) {
			ask = append(ask, node.Name)
		}
	}
	found, err := engineconn.OnNodes(ask, "asking for the map", func(node string) (*publish.Published, error) {
		published, err := b.Staleness.PublishedOn(ctx, node, bucket)
		if err != nil || !published.Standalone {
			return nil, err
		}
		used, err := b.Creator.Used(ctx, node, bucket)
		if err != nil || !used {
			return nil, err
		}
		return &published, nil
	})
	maps.DeleteFunc(found, func(_ string, published *publish.Published) bool { return published == nil })
	return found, err
}

// Check returns an error if a node's own data would clash with the cluster's. That is so if the
// node serves a non-empty bucket without a manager, under a name that the cluster or another member
// uses too. Two such buckets can't be merged.
func (b *Standalone) Check(ctx context.Context, node cluster.Node) error {
	for _, bucket := range b.Engines.StandaloneBuckets(node.Name) {
		found, err := b.find(ctx, bucket, []cluster.Node{node})
		if err != nil || len(found) == 0 {
			continue // the janitor asks again
		}
		_, err = b.Buckets.Get(ctx, bucket)
		if err == nil {
			return &cluster.SeparateBucketsError{Bucket: bucket, Nodes: []string{node.Name}, Exists: true}
		}
		if others, _ := b.find(ctx, bucket, b.Members.Active()); len(others) > 0 {
			return &cluster.SeparateBucketsError{Bucket: bucket, Nodes: []string{slices.Sorted(maps.Keys(others))[0], node.Name}}
		}
	}
	return nil
}

// TakeOrConfigure handles a request to create a bucket that a member was already serving without a
// manager. The cluster adopts that bucket, with the requested settings.
//
// The janitor may have adopted the bucket before the request arrived, in which case only the
// settings are applied. If the cluster has any other bucket of that name, the request fails.
func (b *Standalone) TakeOrConfigure(ctx context.Context, config cluster.BucketConfig) (taken bool, err error) {
	if !settings.ChoosesReplicas(config) {
		config.Replicas = takenOverReplicas
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch _, err := b.Buckets.Get(ctx, config.Name); {
	case err == nil:
		return true, b.configure(ctx, config)
	case errors.Is(err, store.ErrNotFound):
		return b.take(ctx, config, false)
	default:
		return false, err
	}
}

// CheckName returns an error if a request to create a bucket would fail because the name is in use.
// The name counts as free if its bucket was taken over from a standalone node, and hasn't been
// configured yet. The request then configures that bucket.
func (b *Standalone) CheckName(ctx context.Context, bucket string) error {
	if _, err := b.Buckets.Get(ctx, bucket); err != nil {
		return catalog.IgnoreNotFound(err)
	}
	if taken, err := b.Creator.TakenOver(ctx, bucket); err != nil || taken {
		return err
	}
	return bucketExists(bucket)
}

// configure applies the settings of a create request to a bucket that the janitor has already
// adopted from a node without a manager. Such a bucket has had no settings from the user yet. For
// any other bucket, configure reports that the name is in use.
func (b *Standalone) configure(ctx context.Context, config cluster.BucketConfig) error {
	taken, err := b.Creator.TakenOver(ctx, config.Name)
	if err != nil || !taken {
		return cmp.Or(err, error(bucketExists(config.Name)))
	}
	doc, err := b.Buckets.Get(ctx, config.Name)
	if err != nil {
		return err
	}
	if err := checkTakeOver(config); err != nil {
		return err
	}
	if doc.VBuckets != config.VBuckets {
		return &cluster.BucketSizeError{Bucket: config.Name, Has: doc.VBuckets, Needed: config.VBuckets, Documents: true}
	}
	_, err = b.Buckets.Update(ctx, config.Name, func(doc *store.BucketDoc) error {
		doc.Replicas = config.Replicas
		return nil
	})
	if err != nil {
		return err
	}
	return b.Creator.SaveConfig(ctx, config)
}
