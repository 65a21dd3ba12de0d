package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// checkExpiry guards against new vbucket copies that expire documents too early. That happens if
// the default collection has a higher maximum TTL than the bucket, because a new copy applies the
// bucket's limit at first.
//
// For such a bucket, checkExpiry fails if the order has RefusesExpiry set. Otherwise it logs a
// warning, and if the rebalance is automatic, restricts it to moving replicas. Even promoting an
// existing replica is ruled out: it may have been built with shortened expiry times, or may be
// rolled back to zero and built again.
func (w *bucketWork) checkExpiry(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	if shortens, err := w.Planner.Creator.ShortensNewCopies(ctx, doc); err != nil || !shortens {
		return err
	}
	if w.order.RefusesExpiry {
		return ExpiryRefusal(w.name)
	}
	w.Log.With("part", "rebalancer", "bucket", w.name).Warn("bucket_limited", "limit", maxttl.ShortenedCopiesWarning(w.name))
	if w.order.Kind.Automatic() {
		w.keepActives()
	}
	return nil
}

func (w *bucketWork) keepActives() {
	w.keepsActives = true
	w.order.Leaving = nil // nodes can't leave with their actives
}

// ExpiryRefusal is the error for a bucket whose new copies would let documents expire early.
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
