package healing

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
)

// An engine only notices a full disk when it has to write, and the health checks don't cover the
// buckets that a node has left. So before a node stops, its agent measures the buckets' disks.

// hasFullDisk reports whether a stopping node is known to have no room for a bucket's files.
func (s *Service) hasFullDisk(ctx context.Context, f *facts, n node) bool {
	if n.Machine.Disk.Size == 0 { // its agent measures no disks
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, min(releaseTimeout, n.Machine.Stop.Deadline.Sub(f.At)/4))
	defer cancel()
	var buckets []cluster.BucketConfig
	for _, doc := range f.Buckets {
		if config, err := s.Creator.Config(ctx, doc.Name); err == nil {
			buckets = append(buckets, config)
		}
	}
	return anyDiskIsFull(ctx, s.Guard.SendFor(nodes.Survey), n.Name, buckets)
}

// anyDiskIsFull measures the directories of the persistent buckets on a node. A disk that can't be
// measured doesn't count as full, so that the engine gets the chance to stop cleanly.
func anyDiskIsFull(ctx context.Context, send enginecmd.Send, node string, buckets []cluster.BucketConfig) bool {
	var isFull atomic.Bool
	var measurements task.Group
	for _, b := range buckets {
		if b.Kind == cluster.Ephemeral {
			continue
		}
		measurements.Go(func() {
			disk, err := enginecmd.Ask(ctx, send, 0, node, "", enginecmd.MeasureDisk{Directory: b.Directory + "/" + b.Name})
			if err == nil && handover.HasNoRoom(disk) {
				isFull.Store(true)
			}
		})
	}
	measurements.Wait()
	return isFull.Load()
}
