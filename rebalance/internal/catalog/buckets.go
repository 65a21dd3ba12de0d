// Package catalog reads and writes the records in the manager's store: the members, the buckets,
// and the work that a later manager must be able to continue, such as a failover or a node's
// return. It also makes sure that a write which has failed has no effect: see [SettlingStore].
package catalog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Buckets gives access to the buckets' documents. It publishes chain changes as events, and makes
// the publisher send new maps to the nodes.
type Buckets struct {
	*store.Buckets
	Events    *actors.Bus[cluster.Event]
	Publisher *publish.Publisher
}

// Choose returns the named buckets, which must exist, or all buckets if names is empty.
func (b *Buckets) Choose(ctx context.Context, names []string) ([]string, error) {
	if len(names) > 0 {
		for _, name := range names {
			if _, err := b.Get(ctx, name); err != nil {
				return nil, err
			}
		}
		return names, nil
	}
	docs, err := b.List(ctx)
	for _, doc := range docs {
		names = append(names, doc.Name)
	}
	return names, err
}

// UpdateChains changes chains of the current map, and publishes an event for each.
func (b *Buckets) UpdateChains(ctx context.Context, bucket string, epoch uint64, changes ...store.ChainChange) error {
	if err := b.Buckets.UpdateChains(ctx, bucket, epoch, changes...); err != nil {
		if errors.Is(err, store.ErrConflict) {
			return fmt.Errorf("%w: %w", cluster.ErrMapChanged, err)
		}
		return err
	}
	now := time.Now()
	for _, c := range changes {
		b.Events.Publish(cluster.ChainChanged{Bucket: bucket, VB: uint16(c.VB), Before: c.Old, After: c.New, At: now})
	}
	return nil
}

// UpdateClaimed edits a bucket's document on behalf of the operation, such as a rebalance, that has
// claimed the bucket with the given epoch. The epoch is a fencing token: if another operation has
// claimed the bucket since, UpdateClaimed fails with a *[store.StaleEpochError].
func (b *Buckets) UpdateClaimed(
	ctx context.Context, bucket string, epoch uint64, edit func(d *store.BucketDoc) error,
) (store.BucketDoc, error) {
	hadTarget := false
	doc, err := b.Update(ctx, bucket, func(d *store.BucketDoc) error {
		if d.Epoch != epoch {
			return &store.StaleEpochError{Bucket: bucket, Epoch: epoch, Current: d.Epoch}
		}
		hadTarget = d.Target != nil
		return edit(d)
	})
	if err == nil && hadTarget && doc.Target == nil {
		b.Events.Publish(cluster.TargetReset{Bucket: bucket, At: time.Now()})
	}
	return doc, err
}

// Changed makes the publisher send the map to the nodes soon.
func (b *Buckets) Changed(bucket string) { b.Publisher.Changed(bucket) }

// PublishAndWait sends the map to all nodes, and waits until that is done.
func (b *Buckets) PublishAndWait(ctx context.Context, bucket string) error {
	err := b.Publisher.Publish(ctx, bucket)
	if failed, ok := errors.AsType[engineconn.Failed](err); ok {
		return engineconn.NodesError("publishing the map", failed)
	}
	return err
}

// TryPublish is [Buckets.PublishAndWait] for callers that don't mind if a node gets the map later.
func (b *Buckets) TryPublish(ctx context.Context, bucket string, log *slog.Logger) {
	if err := b.PublishAndWait(ctx, bucket); err != nil {
		log.Info("map_not_published", "err", err)
	}
}

// Needs reports whether a bucket depends on a node.
func Needs(doc store.BucketDoc, node string) bool {
	return slices.Contains(doc.Servers, node) || slices.Contains(doc.Map.Nodes(), node) || slices.Contains(doc.Target.Nodes(), node)
}

// Lost returns the vbuckets of a bucket that have no copy in its map.
func Lost(doc store.BucketDoc) (lost []uint16) {
	for vb, chain := range doc.Map {
		if len(chain.Members()) == 0 {
			lost = append(lost, uint16(vb))
		}
	}
	return lost
}

// RecordLimit is the timeout for reading or writing a record in the store. Without it, a hanging
// store would keep an operation from ever ending.
const RecordLimit = 5 * time.Second

// InMaps returns the subset of nodes that appear in a map. That includes a failed-over node that
// could not be replaced for all vbuckets.
func InMaps(docs []store.BucketDoc, nodes []string) []string {
	var all []string
	for _, doc := range docs {
		all = lists.Union(all, doc.Map.Nodes())
	}
	return lists.Intersect(nodes, all)
}

// InChains returns the subset of nodes that appear in a map or a fast-forward map. The janitor
// waits for all of these nodes, because even a node that is only in the fast-forward map may
// already have taken a vbucket over.
func InChains(docs []store.BucketDoc, nodes []string) []string {
	var all []string
	for _, doc := range docs {
		all = lists.Union(all, doc.Map.Nodes(), doc.Target.Nodes())
	}
	return lists.Intersect(nodes, all)
}
