package store

import (
	"context"
	"errors"
)

// gapsPrefix is the key prefix for the records from which the manager reports possible data loss.
// Each bucket has one such record, which describes the changes that its copies may be missing. It
// is kept apart from the bucket's document, so that updating it doesn't send clients a new map.
//
// If the store is replaced with an older copy, these records are outdated. The manager corrects
// them when it starts on a restored store, and when it rebuilds a bucket's document from the nodes.
// Two inaccuracies remain:
//
//   - The manager no longer reports the possible losses that it found after the copy was made.
//   - If an engine has restarted since the copy was made, the manager may report that restart as a
//     possible loss.
const gapsPrefix = "gaps/"

// Gaps returns the manager's record of possible data loss in a bucket, as last stored by
// [Buckets.KeepGaps]. It returns nil if there is none.
func (b *Buckets) Gaps(ctx context.Context, bucket string) ([]byte, error) {
	value, _, err := b.store.Get(ctx, gapsPrefix+bucket)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	return value, err
}

// KeepGaps stores the manager's record of possible data loss in a bucket, which describes the
// changes that the bucket's copies may be missing. The store doesn't interpret the record. A nil
// value deletes it.
func (b *Buckets) KeepGaps(ctx context.Context, bucket string, value []byte) error {
	for {
		_, revision, err := b.store.Get(ctx, gapsPrefix+bucket)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		switch {
		case value != nil:
			_, err = b.store.CompareAndSet(ctx, gapsPrefix+bucket, value, revision)
		case err == nil:
			err = b.store.Delete(ctx, gapsPrefix+bucket, revision)
		default:
			return nil
		}
		if !errors.Is(err, ErrConflict) {
			return err
		}
	}
}
