package janitor

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// If an engine loads a bucket while its disk is full, that bucket refuses clients until it is
// loaded again. So the janitor unloads the bucket once the disk has room.
//
// The manager then finds the bucket missing, as after a restart of the engine. Normally
// [nodes.Nodes.Watcher] loads it again at once. On a failed-over node, the bucket is only loaded
// when the node is about to be added back.
//
// An incarnation is one lifetime of a bucket in an engine, from its loading until it is unloaded or
// the engine stops.

const (
	// reloadInterval is the time between two attempts to reload a bucket that refuses clients
	// because its disk was full. The engine never retries the writes that failed during the
	// warm-up, so reloading the bucket is the only way to find out whether the disk works again.
	reloadInterval = 30 * time.Second
	// roomPerVBucket is about how many bytes a warm-up appends to each file.
	roomPerVBucket = 8 << 10
)

// reloadRefused recovers the buckets that reject clients because their node's disk was full during
// the warm-up. Only a new warm-up cures that, so reloadRefused periodically unloads them, and the
// manager loads them again when it finds them missing.
//
// It runs until ctx ends, independently of the janitor's runs, which may be rare.
func (p *process) reloadRefused(ctx context.Context) {
	var due map[[2]string]time.Time // the next attempt, by bucket and node
	for timing.Sleep(ctx, time.Until(timing.NextTick(time.Now(), insync.WatchInterval, 0))) {
		incarnations := p.RefusedIncarnations()
		buckets := map[string][]string{}
		next := map[[2]string]time.Time{}
		for _, incarnation := range incarnations {
			buckets[incarnation.Node] = append(buckets[incarnation.Node], incarnation.Bucket)
		}
		p.Health.SetRefusing(buckets)
		for _, incarnation := range incarnations {
			key := [2]string{incarnation.Bucket, incarnation.Node}
			at, known := due[key]
			if !known { // the health checks have to measure the disk first
				at = time.Now().Add(2 * insync.WatchInterval)
			}
			if !time.Now().Before(at) && p.tryUnload(ctx, incarnation) {
				at = time.Now().Add(reloadInterval)
			}
			next[key] = at
		}
		due = next
	}
}

// tryUnload unloads a bucket that refuses clients because its node's disk was full during the
// warm-up. It reports whether it has made an attempt, successful or not. It makes none during a
// maintenance window, while the node is down, or while the node's disk is known to be full or
// failing.
func (p *process) tryUnload(ctx context.Context, incarnation repair.RefusedIncarnation) bool {
	node, free := p.Health.Node(incarnation.Node), p.Health.FreeDisk(incarnation.Node, incarnation.Bucket)
	if p.Maintenance.On() || node.State != cluster.NodeUp || node.DiskFails {
		return false
	}
	doc, err := p.Buckets.Get(ctx, incarnation.Bucket)
	if err == nil && free != nil && *free < uint64(doc.VBuckets)*roomPerVBucket {
		return false
	}
	if err == nil {
		unload := enginecmd.Unload{Bucket: incarnation.Bucket, Load: incarnation.ID}
		err = enginecmd.Exec(ctx, p.Guard.SendFor(nodes.Erase), p.Limits.Apply, incarnation.Node, incarnation.Bucket, unload)
	}
	if err == nil && !slices.Contains(doc.Servers, incarnation.Node) {
		err = p.ForgetRefusal(ctx, doc, incarnation.Node)
	}
	if err != nil {
		p.log.Warn("bucket_not_unloaded", "bucket", incarnation.Bucket, "node", incarnation.Node, "err", err)
	} else {
		p.log.Info("bucket_unloaded", "bucket", incarnation.Bucket, "node", incarnation.Node)
	}
	return true
}
