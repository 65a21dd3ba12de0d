package store

import (
	"context"
	"errors"
)

// gapsPrefix is the key prefix for each bucket's record of the changes that its copies may be
// missing. The manager uses these records to report possible data loss. They are kept outside the
// bucket's document, because clients need no new map when a record changes.
//
// If the store is replaced with an older copy of itself, the records are outdated. The manager
// corrects them when it starts on a restored store, and when it adopts a bucket from the nodes. Two
// inaccuracies remain. Possible losses that were found after the older copy was made are no longer
// reported. And if an engine has restarted since then, the manager may report a possible loss for
// that restart.
const gapsPrefix = "gaps/"

// Gaps returns the record that [Buckets.KeepGaps] last stored for a bucket, nil if there is none.
func (b *Buckets) Gaps(ctx context.Context, bucket string) ([]byte, error) {
	value, _, err := b.store.Get(ctx, gapsPrefix+bucket)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	return value, err
}

// KeepGaps stores a record of the changes that a bucket's copies may be missing; nil
// deletes the record.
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
