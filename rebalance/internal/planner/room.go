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

// Surveyor asks nodes what they have of buckets, and how much more they can take.
type Surveyor struct {
	Send    enginecmd.Send
	Creator *nodes.Creator
	Health  *health.Monitor
	// Settings has the disk sizes of engines.
	Settings *atomic.Pointer[settings.Live]
}

// survey asks all nodes at once. Those that are silent, down or another cluster's are missing in the answer.
func (s *Surveyor) survey(ctx context.Context, bucket string, nodes []string) map[string]capacity.Node {
	answers, _ := engineconn.Each(nodes, func(node string) (has capacity.Node, err error) {
		is, err := enginecmd.Ask(ctx, s.Send, surveyLimit, node, bucket, enginecmd.Survey{})
		if engineconn.WithoutBucket(err) {
			has.New = true
			has.Usage.Disk.Free = s.FreeDisk(node, 0)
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
		if has.Usage.Disk.Free == nil {
			has.Usage.Disk.Free = s.FreeDisk(node, has.Usage.Disk.Used)
		}
		return has, nil
	})
	return answers
}

// FreeDisk returns what is left on the disk of a node that does not report it, nil if that is unknown. used is the least that the node
// uses.
func (s *Surveyor) FreeDisk(node string, used uint64) *uint64 {
	is := s.Health.Node(node)
	space := s.Settings.Load().DiskSpace[node]
	switch {
	case is.DiskFree > 0: // it was asked about another bucket
		return &is.DiskFree
	case space <= 0:
		return nil
	}
	free := uint64(space) - min(max(is.DiskUsed, used), uint64(space))
	return &free
}

// surveyLimit is how long a node may take to report what it has.
const surveyLimit = 10 * time.Second

// judged returns a bucket in the form that [capacity.Judge] needs.
func (s *Surveyor) judged(ctx context.Context, doc store.BucketDoc, target vbmap.Map, has map[string]capacity.Node) capacity.Bucket {
	config, _ := s.Creator.Config(ctx, doc.Name) // without a quota the answer is "unknown"
	return capacity.Bucket{Name: doc.Name, Quota: uint64(config.QuotaBytes), Map: doc.Map, Target: target, Nodes: has}
}
