package rebalancer

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// checkExpiry warns if new copies shorten the lives of documents. The manager then moves no active
// by itself, because even a reused copy may have been built that way, or be rolled back to zero.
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

// withActivesOf returns target with the actives of current. Where target wants another active, that
// node becomes a replica if the current active was to be one.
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
