package backup

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// engineConfig is a bucket's configuration, as an engine reports it in its statistics.
type engineConfig map[string]string

// readConfig returns the configuration of the first node that answers.
func (b *bucket) readConfig(ctx context.Context) (engineConfig, error) {
	stats := engineConfig{}
	err := b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		err := errors.New("no vbucket has an active")
		for _, addr := range actives(m) {
			err = b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
				return node.Stats(ctx, "config", func(key, value string) { stats[key] = value })
			})
			if err == nil || isForbidden(err) {
				break
			}
		}
		return 1, err
	})
	b.ephemeral = b.ephemeral || stats.isEphemeral()
	return stats, err
}

// isEphemeral reports whether the bucket is ephemeral. It can't go by the reported bucket type
// alone, because an embedded node that runs without a disk reports that type for every bucket. So
// it also looks for the setting ep_ephemeral_full_policy, which only real ephemeral buckets have.
func (c engineConfig) isEphemeral() bool {
	return c["ep_bucket_type"] == "ephemeral" && c["ep_ephemeral_full_policy"] != ""
}

// mayPurgeWithin reports whether the engine may have purged a tombstone of the given age. It
// doesn't cover the tombstones of durable deletes, which an ephemeral bucket may purge at once: see
// [vbucket.underMap]. A negative age comes from a wrong clock, and so may stand for any age.
func (c engineConfig) mayPurgeWithin(age time.Duration) bool {
	limit := c["ep_persistent_metadata_purge_age"]
	if c.isEphemeral() {
		if c["ep_ephemeral_full_policy"] == "auto_delete" {
			return true // under pressure, a cache purges within seconds
		}
		limit = c["ep_ephemeral_metadata_purge_age"]
	}
	seconds, err := strconv.ParseFloat(limit, 64)
	return err == nil && seconds >= 0 && (age < 0 || age.Seconds() >= seconds)
}
