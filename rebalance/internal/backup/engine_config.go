package backup

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// statsOf reads a group of statistics from the node at an address.
func (b *bucket) statsOf(ctx context.Context, m *route.Map, addr, group string) (stats stat.Set, err error) {
	err = b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) (err error) {
		stats, err = stat.Read(ctx, node, group)
		return err
	})
	return stats, err
}

// readConfig returns the configuration of the first node that answers.
func (b *bucket) readConfig(ctx context.Context) (stats stat.Set, err error) {
	err = b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		err := errors.New("no vbucket has an active")
		for _, addr := range actives(m) {
			stats, err = b.statsOf(ctx, m, addr, "config")
			if err == nil || isForbidden(err) {
				break
			}
		}
		return 1, err
	})
	b.ephemeral = b.ephemeral || stats.IsEphemeral()
	return stats, err
}

// mayPurgeWithin reports whether the engine may have purged a tombstone of the given age. It
// doesn't cover the tombstones of durable deletes, which an ephemeral bucket may purge at once: see
// [vbucket.underMap]. A negative age comes from a wrong clock, and so may stand for any age.
func mayPurgeWithin(config stat.Set, age time.Duration) bool {
	if config.IsCache() {
		return true // under pressure, a cache purges within seconds
	}
	limit, isReported := config.TombstoneAge()
	return isReported && limit >= 0 && (age < 0 || age >= limit)
}
