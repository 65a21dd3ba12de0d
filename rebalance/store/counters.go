package store

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// counter returns a record that is a number. If it was never written, it is 0.
func counter(s Store, key record.Key) record.Record[uint64] { return record.At[uint64](s, key) }

// add adds n to the counter under key, and returns the sum.
func (b *Buckets) add(ctx context.Context, key record.Key, n uint64) (uint64, error) {
	sum, _, err := counter(b.store, key).Update(ctx, func(value *uint64, _ uint64) (record.Outcome, error) {
		*value += n
		return record.Put, nil
	})
	return sum, err
}

// raiseCounter raises the counter under key to least, unless it is already that high.
func raiseCounter(ctx context.Context, s Store, key record.Key, least uint64) error {
	_, _, err := counter(s, key).Update(ctx, func(value *uint64, _ uint64) (record.Outcome, error) {
		if *value >= least {
			return record.Leave, nil
		}
		*value = least
		return record.Put, nil
	})
	return err
}
