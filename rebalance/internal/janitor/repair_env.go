package janitor

import (
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// repairWorkers implements [repair.Workers].
type repairWorkers struct{ parts *Parts }

func (w repairWorkers) Ask(ctx context.Context, timeout time.Duration, bucket, node string, c workercmd.Command) (any, error) {
	return w.parts.Workers.Ask(ctx, timeout, bucket, node, c)
}

func (w repairWorkers) Start(ctx context.Context, bucket, node string) error {
	return w.parts.Workers.StartOn(ctx, bucket, node)
}

// stopTimeout is how long a node's agent may take to end the replications of a bucket. A running
// agent needs a few milliseconds.
const stopTimeout = 2 * time.Second

func (w repairWorkers) Stop(ctx context.Context, bucket, node string) error {
	if _, hasAgent := w.parts.Members.AgentOf(node); hasAgent {
		timeout := stopTimeout
		if nodeHealth := w.parts.Health.Node(node); nodeHealth.Gone() && nodeHealth.Problem == cluster.NodeNoAgent {
			timeout = stopTimeout / 20 // the node has been silent for seconds, and clients are waiting
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return w.parts.Workers.StopOn(ctx, bucket, node)
}

func (w repairWorkers) Renew(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	if peer, hasAgent := w.parts.Agents.Peer(node); hasAgent && peer.State != remote.Connected {
		return nil, peer.Err
	}
	return w.parts.Workers.Renew(ctx, stopTimeout, bucket, node)
}

func (w repairWorkers) Heard(node string) bool { return !w.parts.Health.Node(node).Gone() }

func (w repairWorkers) WritesFail(node string) bool {
	n := w.parts.Health.Node(node)
	// Neither flag alone shows that writes are failing now. DiskWasFull is about writes, but may
	// stay set after they work again. DiskFails is up to date, but is also set if only reads fail.
	return n.DiskWasFull && n.DiskFails
}

func (w repairWorkers) LastHeard(node string) time.Time {
	// A slow node doesn't answer the manager, but other nodes receive traffic from it. It may still
	// be accepting writes, so treat it as if it had just been heard from.
	if w.parts.Health.Node(node).Problem == cluster.NodeSlow {
		return time.Now()
	}
	return w.parts.Health.LastHeard(node)
}

func (w repairWorkers) Interrupted(node string) time.Time { return w.parts.Health.Interrupted(node) }

func (w repairWorkers) Dropped(node string, err error) (at time.Time, ok bool) {
	if _, hasAgent := w.parts.Members.AgentOf(node); !hasAgent {
		return at, false
	}
	if errors.Is(err, syscall.ECONNREFUSED) || errors.As(err, new(*wire.Unrecorded)) { // the agent does not run, or refuses all changes
		return at, true
	}
	return w.parts.Agents.Release(node), true
}

func (w repairWorkers) Create(ctx context.Context, bucket, node string) error {
	return w.parts.Creator.CreateAgain(ctx, bucket, node)
}

func (w repairWorkers) Demote(ctx context.Context, bucket, node string, vbs []uint16) error {
	return w.parts.Demoter.Demote(ctx, bucket, node, func(vb uint16) bool { return slices.Contains(vbs, vb) })
}

func (w repairWorkers) Quiesce(ctx context.Context, bucket, node string, enough nodes.Enough) (*workercmd.Block, error) {
	return w.parts.Demoter.Quiesce(ctx, bucket, node, enough)
}

func (w repairWorkers) Drain(ctx context.Context, bucket, node string, block workercmd.Block, enough nodes.Enough) error {
	return w.parts.Demoter.Drain(ctx, bucket, node, block, enough)
}

func (w repairWorkers) Admit(ctx context.Context, bucket, node string, block workercmd.Block) error {
	return w.parts.Demoter.Admit(ctx, bucket, node, block)
}

func (w repairWorkers) Newest(ctx context.Context, bucket, node string) (newest time.Time, err error) {
	copies, err := enginecmd.Ask(ctx, w.parts.Guard.SendFor(nodes.Look),
		w.parts.Limits.Query, node, bucket, enginecmd.ReadCopies{Items: true})
	for _, info := range copies {
		if info.State == mcbp.VBucketActive && info.Newest.After(newest) { // replicas may have caught up already
			newest = info.Newest
		}
	}
	return newest, err
}

// repairMaps implements [repair.Maps].
type repairMaps struct {
	*catalog.Buckets
	parts *Parts
}

func (m repairMaps) Check(ctx context.Context, doc store.BucketDoc, copies map[string]workercmd.Copies) error {
	if copies == nil {
		return m.parts.Staleness.Check(ctx, doc.Name)
	}
	if err := m.parts.Staleness.RefuseStrangers(ctx, doc, slices.Sorted(maps.Keys(copies))...); err != nil {
		return err
	}
	return m.parts.Staleness.Compare(ctx, doc, copies)
}

// Claim is the first change of every repair, failover and rebalance.
func (m repairMaps) Claim(ctx context.Context, bucket string, epoch uint64) error {
	if err := m.parts.Staleness.CheckForRival(ctx, bucket, settings.NamesOf(m.parts.Members.Active())); err != nil {
		return err
	}
	return m.Buckets.Claim(ctx, bucket, epoch)
}

func (m repairMaps) Publish(ctx context.Context, bucket string) {
	m.TryPublish(ctx, bucket, m.parts.Log.With("part", "failover", "bucket", bucket))
}

func (m repairMaps) PublishTo(ctx context.Context, bucket, node string) error {
	return m.Publisher.PublishTo(ctx, bucket, node)
}
