package janitor

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// In addition to its repair runs, the janitor's process polls all copies at a fixed interval, even
// while repairs are not allowed. The polls show which replicas are in sync, and whether changes
// reach the disks.

type (
	watchDue struct{}
	watched  struct{ began time.Time }
)

func (p *process) Init(c *actors.Context) error {
	if p.Polls {
		c.SendAfter(insync.WatchInterval, watchDue{})
		c.Go(func(ctx context.Context) any {
			p.reloadRefused(ctx)
			return nil
		})
		c.Go(func(ctx context.Context) any {
			p.shareStalls(ctx)
			return nil
		})
	}
	return nil
}

// handlePollMessage handles the messages that drive the polls, and reports whether msg
// was one of them.
func (p *process) handlePollMessage(c *actors.Context, msg any) bool {
	now := c.Clock().Now()
	switch m := msg.(type) {
	case watchDue:
		c.Go(func(ctx context.Context) any {
			if err := p.watch(ctx); err != nil && ctx.Err() == nil {
				p.log.Warn("copies_not_watched", "err", err)
			}
			return watched{now}
		})
	case watched:
		c.SendAfter(max(0, timing.NextTick(m.began, insync.WatchInterval, 0).Sub(now)), watchDue{})
	default:
		return false
	}
	return true
}

// watch polls the copies of all buckets in parallel, so that an unresponsive node costs only one
// timeout. It skips the buckets that the manager refuses to change, because their stored maps may
// be wrong.
func (j *Janitor) watch(ctx context.Context) error {
	docs, err := j.Buckets.List(ctx)
	if err != nil {
		return err
	}
	var group task.ErrGroup
	for _, doc := range docs {
		if doc.Map == nil || j.Guard.Problem(nodes.Change, doc.Name, "") != nil {
			continue
		}
		group.Go(func() error {
			if err := j.Watch(ctx, doc); !errors.Is(err, store.ErrNotFound) { // otherwise the bucket has just been deleted
				return err
			}
			return nil
		})
	}
	return group.Wait()
}

// recordPersistence passes the nodes' reports on their copies to the health monitor, which uses
// them to detect disks that have stopped persisting writes.
func (j *Janitor) recordPersistence(ctx context.Context, bucket string, answers map[string]workercmd.Copies, asked time.Time) {
	if config, err := j.Creator.Config(ctx, bucket); err != nil || config.Kind == cluster.Ephemeral {
		// An ephemeral bucket has no disk, so there is nothing to record. An error in reading the
		// bucket's settings needn't be reported here. Either the bucket has been deleted, or the
		// store is failing, and the poll reports a failing store itself.
		return
	}
	for node, answer := range answers {
		j.Health.RecordCopies(node, bucket, answer, asked)
	}
}
