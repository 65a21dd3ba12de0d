package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// checkExpiry checks whether a new copy of the bucket would let documents expire too early, because
// of a maximum TTL. If there is that risk, checkExpiry logs a warning, or refuses the bucket if the
// order has RefusesExpiry set.
//
// While the risk exists, an automatic rebalance only moves replicas. It doesn't even promote an
// existing copy, because that copy may have been built with shortened expiries, or may be rolled
// back to zero and built again.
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

// withActivesOf returns a target map in which each vbucket keeps the active that it has in the
// current map. If the argument target makes the current active a replica, the two nodes swap
// places: the node that target would have made the active takes that replica slot instead.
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
