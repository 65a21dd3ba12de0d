package nodes

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file keeps each engine's memory quota for a bucket equal to the quota in the store.
//
// An operator's edit is applied as requested. But an automatic correction never lowers a quota
// below what the node's data needs. The manager reports the difference instead.

// SetQuota applies an edited quota on a node. If that fails, [Creator.RestoreQuota] applies the
// quota later.
func (c *Creator) SetQuota(ctx context.Context, bucket, node string) error {
	at := bucketOn{bucket, node}
	c.missedQuotas.Store(at, true)
	return c.WithConfig(ctx, bucket, node, func(ctx context.Context, config cluster.BucketConfig) error {
		return c.sendQuota(ctx, at, config)
	})
}

func (c *Creator) sendQuota(ctx context.Context, at bucketOn, config cluster.BucketConfig) error {
	if err := enginecmd.Exec(ctx, c.send, 0, at.node, at.bucket, enginecmd.SetQuota{Bytes: config.QuotaBytes}); err != nil {
		return err
	}
	c.missedQuotas.Delete(at)
	c.reported.noteQuotaProblem(at, "")
	return nil
}

// RestoreQuota applies the stored quota on a node. If the node's data wouldn't fit, it only records
// a problem for the status.
func (c *Creator) RestoreQuota(ctx context.Context, bucket, node string) error {
	at := bucketOn{bucket, node}
	return c.WithConfig(ctx, bucket, node, func(ctx context.Context, config cluster.BucketConfig) error {
		current, desired, err := c.readQuota(ctx, at)
		if err != nil {
			return err
		}
		stored := uint64(config.QuotaBytes)
		// An engine keeps its old quota until it has freed enough memory for the new one. Don't
		// resend the new quota meanwhile: the engine reduces its checkpoint memory each time it is
		// given a lower quota.
		isShrinking := current > stored && desired == stored
		differs := fmt.Sprintf("quota is %s on %s instead of %s", printable.Size(current), node, printable.Size(stored))
		if _, isEdit := c.missedQuotas.Load(at); current > stored && (isShrinking || !isEdit) {
			survey, err := enginecmd.Ask(ctx, c.send, 0, node, bucket, enginecmd.Survey{})
			if err != nil {
				return err
			}
			if !fitsQuota(survey.Usage.Memory, stored, isShrinking) {
				c.reported.noteQuotaProblem(at, fmt.Sprintf("%s, which is too low for the data there. %v",
					differs, advice.KeepQuota(bucket, current)))
				return nil
			}
		}
		if isShrinking {
			c.missedQuotas.Delete(at)
			c.reported.noteQuotaProblem(at, "")
			return nil
		}
		err = c.sendQuota(ctx, at, config)
		switch {
		case current == 0 || current == stored:
		case err != nil:
			c.reported.noteQuotaProblem(at, differs+", and could not be corrected ("+printable.Line(err.Error())+")")
		default:
			c.log.With("part", "watcher", "bucket", bucket, "node", node).Info("quota_corrected", "from", current, "to", stored)
		}
		return err
	})
}

// readQuota returns the quota that is in force on a node, and the quota that the node was last
// given. The two differ while the engine is still freeing memory to reach a lower quota. Each is 0
// if the node doesn't report it.
func (c *Creator) readQuota(ctx context.Context, at bucketOn) (current, desired uint64, err error) {
	stats, err := StatsOn(ctx, c.send, 0, at.node, at.bucket, "memory")
	if engineconn.NotOffered(err) { // an embedded node that has run since before an upgrade
		quota, err := c.QuotaOn(ctx, at.node, at.bucket)
		return uint64(quota), 0, err
	}
	return stats.Uint(stat.Quota), stats.Uint(stat.DesiredQuota), err
}

// fitsQuota reports whether a node's data fits into a lower quota. For a cache bucket, which
// deletes documents to make room, fitting means that no document would be deleted.
func fitsQuota(m health.Memory, quota uint64, isShrinking bool) bool {
	const highWatermark = 85
	switch {
	// For a cache, accept the lower quota if the engine is already shrinking to it, or if the
	// current quota is only higher because the manager has raised it temporarily.
	case m.IsCache() && (isShrinking || m.Quota == settings.ExtendedQuota(quota)):
		return true
	case m.IsCache() || m.Ejects == health.EjectsNothing:
		return m.Used < quota/100*highWatermark
	}
	return capacity.QuotaWarning(m, quota) == ""
}

// quotaDiffers reports whether a node's quota needs to be checked: either the node last reported a
// quota other than the stored one, or the status still shows a problem with its quota.
func (c *Creator) quotaDiffers(ctx context.Context, at bucketOn) (differs bool) {
	config, err := c.Config(ctx, at.bucket)
	c.reported.visit(at, func(r *report) {
		differs = (err == nil && r.Quota > 0 && r.Quota != config.QuotaBytes) || r.quotaProblem != ""
	})
	return differs
}

func (r *Reported) noteQuotaProblem(at bucketOn, problem string) {
	r.visit(at, func(known *report) { known.quotaProblem = problem })
}

func (r *Reported) quotaProblems(bucket string, servers []string) (problems []cluster.HealthProblem) {
	for _, node := range servers {
		r.visit(bucketOn{bucket, node}, func(known *report) {
			if known.quotaProblem != "" {
				problems = append(problems, settings.Problemf([]string{node}, "%s", known.quotaProblem))
			}
		})
	}
	return problems
}
