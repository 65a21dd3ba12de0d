package planner

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// shortage returns a *NoRoomError if any node is short.
func shortage(rooms []cluster.NodeRoom) error {
	var short []cluster.NodeRoom
	for _, room := range rooms {
		if room.Verdict == cluster.RoomShort {
			short = append(short, room)
		}
	}
	if short == nil {
		return nil
	}
	return &cluster.NoRoomError{Short: short}
}

// Surveyor asks nodes for their copies of buckets, and for their free memory and disk space.
type Surveyor struct {
	Send    enginecmd.Send
	Creator *nodes.Creator
	Health  *health.Monitor
	// Settings has the disk sizes of engines.
	Settings *atomic.Pointer[settings.Live]
}

// survey asks all nodes at once. The result omits nodes that are silent, down or in another cluster.
func (s *Surveyor) survey(ctx context.Context, bucket string, nodes []string) map[string]capacity.Node {
	answers, _ := engineconn.Each(nodes, func(node string) (has capacity.Node, err error) {
		is, err := enginecmd.Ask(ctx, s.Send, surveyLimit, node, bucket, enginecmd.Survey{})
		has.MachineMemory = s.Health.Node(node).Machine.Memory.Size
		if engineconn.WithoutBucket(err) {
			has.New, has.Usage.Disk = true, s.futureDisk(ctx, bucket, node)
			has.Usage.Disk.Free = s.freeDisk(node, has.Usage.Disk)
			return has, nil
		}
		if err != nil {
			return has, err
		}
		has.Usage, has.Copies = is.Usage, map[uint16]capacity.Size{}
		for vb, info := range is.Copies {
			has.Copies[vb] = capacity.Size{
				Items: info.NumItems, MemoryBytes: info.MemoryBytes, DiskBytes: info.DiskBytes, FileBytes: info.FileBytes, NonResident: info.NonResident,
			}
		}
		has.Usage.Disk.Free = s.freeDisk(node, has.Usage.Disk)
		return has, nil
	})
	return answers
}

// futureDisk measures the file system on which a node would create a bucket. It is zero if the node has no agent that can tell.
func (s *Surveyor) futureDisk(ctx context.Context, bucket, node string) health.Disk {
	if s.Health.Node(node).Machine.Disk.Size == 0 {
		return health.Disk{}
	}
	config, err := s.Creator.Config(ctx, bucket)
	if err != nil {
		return health.Disk{}
	}
	is, err := enginecmd.Ask(ctx, s.Send, surveyLimit, node, "", enginecmd.MeasureDisk{Directory: config.Directory + "/" + bucket})
	if err != nil || is.Size == 0 {
		return health.Disk{}
	}
	return health.Disk{Free: &is.Free, Size: is.Size, Device: is.Device}
}

// freeDisk returns what a node has left for a bucket, nil if that is unknown: the lower of what was measured and what the configuration
// allows. bucket is what the node has just reported.
func (s *Surveyor) freeDisk(node string, bucket health.Disk) *uint64 {
	is, free := s.Health.Node(node), bucket.Free
	if free == nil && is.DiskFreeKnown { // fall back to the figure for another bucket
		free = &is.DiskFree
	}
	if space := s.Settings.Load().DiskSpace[node]; space > 0 {
		if allowed := uint64(space) - min(max(is.DiskUsed, bucket.Used), uint64(space)); free == nil || allowed < *free {
			return &allowed
		}
	}
	return free
}

// surveyLimit is how long a node may take to report what it has.
const surveyLimit = 10 * time.Second

// judged returns a bucket in the form that [capacity.Judge] needs.
func (s *Surveyor) judged(ctx context.Context, doc store.BucketDoc, target vbmap.Map, has map[string]capacity.Node) capacity.Bucket {
	config, _ := s.Creator.Config(ctx, doc.Name) // without a quota the answer is "unknown"
	return capacity.Bucket{Name: doc.Name, Quota: uint64(config.QuotaBytes), Map: doc.Map, Target: target, Nodes: has}
}
