package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// checkExpiry detects a default collection whose maximum TTL exceeds the bucket's. New vbucket
// copies start out with the bucket's limit, so they could expire documents too early.
//
// In that case, checkExpiry fails if [Order].RefusesExpiry is set, and otherwise logs a warning.
func (w *bucketWork) checkExpiry(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	if shortens, err := w.Creator.ShortensNewCopies(ctx, doc); err != nil || !shortens {
		return err
	}
	if w.order.RefusesExpiry {
		return ExpiryRefusal(w.name)
	}
	w.Log.With("part", "rebalancer", "bucket", w.name).Warn("bucket_limited", "limit", maxttl.ShortenedCopiesWarning(w.name))
	if w.order.Kind.Automatic() {
		// Promote no replicas, because they would start to expire documents too early. Even an
		// existing replica may have been built with shortened expiry times, or may be rolled back
		// to zero and built again.
		w.keepActives()
	}
	return nil
}

func (w *bucketWork) keepActives() {
	w.keepsActives = true
	w.order.Leaving = nil // nodes can't leave with their actives
}

// ExpiryRefusal returns the error for a bucket that isn't rebalanced because its new vbucket copies
// would expire documents too early: see [maxttl.Limits.ShortenNewCopies].
func ExpiryRefusal(bucket string) error {
	return fmt.Errorf("%w (--allow-expiry): %s", cluster.ErrExpiryNotConfirmed, maxttl.ShortenedCopiesWarning(bucket))
}

// withActivesOf returns a copy of the target map in which each vbucket keeps the active that it has
// in the current map. If the target chain has the current active as a replica, that node swaps
// places with the chain's first node. Otherwise it replaces the first node.
func withActivesOf(current, target vbmap.Map) vbmap.Map {
	target = target.Clone()
	for vb, chain := range target {
		active := current[vb].Active()
		if active == vbmap.Undefined {
			continue
		}
		for i, node := range chain {
			if node == active {
				chain[i] = chain[0]
			}
		}
		chain[0] = active
	}
	return target
}
