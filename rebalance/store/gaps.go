package store

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// A bucket's gaps are kept apart from its document, so that updating them doesn't send clients a
// new map.

// Gaps returns the manager's record of possible data loss in a bucket, as last stored by
// [Buckets.KeepGaps]. It returns nil if there is none.
func (b *Buckets) Gaps(ctx context.Context, bucket string) ([]byte, error) {
	value, _, err := record.At[[]byte](b.store, record.Gaps.Of(bucket)).Read(ctx)
	return value, err
}

// KeepGaps stores the manager's record of possible data loss in a bucket, which describes the
// changes that the bucket's copies may be missing. The store doesn't interpret the record. A nil
// value deletes it.
func (b *Buckets) KeepGaps(ctx context.Context, bucket string, value []byte) error {
	gaps := record.At[[]byte](b.store, record.Gaps.Of(bucket))
	if value == nil {
		return gaps.Delete(ctx)
	}
	return gaps.Save(ctx, value)
}
