package planner

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// shortage returns a *[cluster.NoRoomError] if any node is short of memory or disk.
func shortage(rooms []cluster.NodeRoom) error {
	short := slices.DeleteFunc(rooms, func(room cluster.NodeRoom) bool { return room.Verdict != cluster.RoomShort })
	if len(short) == 0 {
		return nil
	}
	return &cluster.NoRoomError{Short: short}
}

// Evictions estimates how many documents a rebalance to the bucket's target map will evict for lack
// of memory. Only cache buckets, which delete what they evict, lose documents that way, so the
// result is 0 for all others. Nodes that don't answer are not counted.
func (p *Planner) Evictions(ctx context.Context, doc store.BucketDoc) (documents uint64) {
	if config, err := p.Creator.Config(ctx, doc.Name); err != nil || config.Eviction != cluster.AutoDelete {
		return 0
	}
	for _, room := range capacity.Judge([]capacity.Bucket{p.capacityInput(ctx, doc, doc.Target, p.survey(ctx, doc.Name, doc.Servers))}) {
		documents += room.Evicts
	}
	return documents
}

// survey asks nodes for their copies of a bucket, and for their free memory and disk space. The
// result omits nodes that don't answer, or that belong to another cluster.
func (p *Planner) survey(ctx context.Context, bucket string, nodes []string) map[string]capacity.Node {
	answers, _ := engineconn.Each(nodes, func(node string) (has capacity.Node, err error) {
		survey, err := enginecmd.Ask(ctx, p.Send, surveyTimeout, node, bucket, enginecmd.Survey{})
		has.MachineMemory = p.Health.Node(node).Machine.Memory.Size
		switch {
		case engineconn.WithoutBucket(err):
			has.New, has.Usage.Disk = true, p.futureDisk(ctx, bucket, node)
		case err != nil:
			return has, err
		default:
			has.Usage, has.Copies = survey.Usage, map[uint16]capacity.Size{}
			for vb, info := range survey.Copies {
				has.Copies[vb] = capacity.Size{
					Items: info.NumItems, MemoryBytes: info.MemoryBytes, DiskBytes: info.DiskBytes,
					FileBytes: info.FileBytes, NonResident: info.NonResident,
				}
			}
		}
		has.Usage.Disk.Free = p.freeDisk(node, has.Usage.Disk)
		return has, nil
	})
	return answers
}

// futureDisk returns the size and free space of the file system on which a node would store a
// bucket that it doesn't have yet. It returns the zero value if those can't be measured, for
// example because the node has no agent that reports on its disks.
func (p *Planner) futureDisk(ctx context.Context, bucket, node string) health.Disk {
	if p.Health.Node(node).Machine.Disk.Size == 0 {
		return health.Disk{}
	}
	config, err := p.Creator.Config(ctx, bucket)
	if err != nil {
		return health.Disk{}
	}
	space, err := enginecmd.Ask(ctx, p.Send, surveyTimeout, node, "", enginecmd.MeasureDisk{Directory: config.Directory + "/" + bucket})
	if err != nil || space.Size == 0 {
		return health.Disk{}
	}
	return health.Disk{Free: &space.Free, Size: space.Size, Device: space.Device}
}

// freeDisk returns how much disk space a node has left for a bucket, or nil if that is unknown. The
// caller passes the disk figures that the node has just reported for that bucket.
//
// The result is the lower of two values, either of which may be unknown: the measured free space,
// and the unused part of the disk size that is configured for the node.
func (p *Planner) freeDisk(node string, bucket health.Disk) *uint64 {
	nodeHealth, free := p.Health.Node(node), bucket.Free
	if free == nil && nodeHealth.DiskFreeKnown { // fall back to the figure for another bucket
		free = &nodeHealth.DiskFree
	}
	if space := p.Settings.Load().DiskSpace[node]; space > 0 {
		if allowed := uint64(space) - min(max(nodeHealth.DiskUsed, bucket.Used), uint64(space)); free == nil || allowed < *free {
			return &allowed
		}
	}
	return free
}

// surveyTimeout is how long a node may take to report its copies.
const surveyTimeout = 10 * time.Second

// capacityInput returns a bucket in the form that [capacity.Judge] needs.
func (p *Planner) capacityInput(ctx context.Context, doc store.BucketDoc, target vbmap.Map, has map[string]capacity.Node) capacity.Bucket {
	config, _ := p.Creator.Config(ctx, doc.Name) // without a quota the answer is "unknown"
	return capacity.Bucket{Name: doc.Name, Quota: uint64(config.QuotaBytes), Map: doc.Map, Target: target, Nodes: has}
}
