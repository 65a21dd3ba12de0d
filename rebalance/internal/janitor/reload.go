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

// A bucket that was loaded on a full disk refuses clients until it is loaded again. So the janitor
// unloads it once there is room. The rest is as after a restart: the watcher loads it at once, or,
// on a node that was failed over, its return does.

const (
	// reloadInterval is the time between two attempts. The engine doesn't repeat its failed writes, so
	// only an attempt shows whether the disk works again.
	reloadInterval = 30 * time.Second
	// roomPerVBucket is about how many bytes a warm-up appends to each file.
	roomPerVBucket = 8 << 10
)

// reloadRefused runs until ctx ends. It is independent of the janitor's runs, which may be rare.
func (j *process) reloadRefused(ctx context.Context) {
	var due map[[2]string]time.Time // the next attempt, by bucket and node
	for timing.Sleep(ctx, time.Until(timing.NextTick(time.Now(), insync.WatchInterval, 0))) {
		loads, buckets, next := j.RefusedLoads(), map[string][]string{}, map[[2]string]time.Time{}
		for _, load := range loads {
			buckets[load.Node] = append(buckets[load.Node], load.Bucket)
		}
		j.Health.SetRefusing(buckets)
		for _, load := range loads {
			key := [2]string{load.Bucket, load.Node}
			at, known := due[key]
			if !known { // the health checks have to measure the disk first
				at = time.Now().Add(2 * insync.WatchInterval)
			}
			if !time.Now().Before(at) && j.tryUnload(ctx, load) {
				at = time.Now().Add(reloadInterval)
			}
			next[key] = at
		}
		due = next
	}
}

// tryUnload ends a load unless its disk is known to be full, and reports whether it has tried.
func (j *process) tryUnload(ctx context.Context, load repair.RefusedLoad) bool {
	node, free := j.Health.Node(load.Node), j.Health.FreeDisk(load.Node, load.Bucket)
	if j.Maintenance.On() || node.State != cluster.NodeUp || node.DiskFails {
		return false
	}
	doc, err := j.Buckets.Get(ctx, load.Bucket)
	if err == nil && free != nil && *free < uint64(doc.VBuckets)*roomPerVBucket {
		return false
	}
	if err == nil {
		unload := enginecmd.Unload{Bucket: load.Bucket, Load: load.ID}
		err = enginecmd.Exec(ctx, j.Guard.SendFor(nodes.Erase), j.Limits.Apply, load.Node, load.Bucket, unload)
	}
	if err == nil && !slices.Contains(doc.Servers, load.Node) {
		err = j.ForgetRefusal(ctx, doc, load.Node)
	}
	if err != nil {
		j.log.Warn("bucket_not_unloaded", "bucket", load.Bucket, "node", load.Node, "err", err)
	} else {
		j.log.Info("bucket_unloaded", "bucket", load.Bucket, "node", load.Node)
	}
	return true
}
