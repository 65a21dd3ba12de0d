package bucketworker

import (
	"context"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// Options configure a [Pool].
type Options struct {
	System    *actors.System
	Dial      engineconn.Dial
	Replicate Replicate
	// Endpoint returns how to connect to a node. Workers pass the result to an engine that is to
	// download files from that node. They also use it to notice that the node's address has
	// changed.
	Endpoint func(node string) (kv.Endpoint, bool)
	// PollsProducers makes workers measure the lag of their replicas by polling the actives'
	// seqnos. Agents set it, so that a failover can still learn the lag if the manager is lost
	// together with an active.
	PollsProducers bool
	// Settings apply to the supervision trees that are started without settings of their own.
	Settings
	Log              *slog.Logger
	SupervisorEvents *actors.Bus[supervisor.Event]

	// StateSet is called after a copy's state has changed.
	StateSet func(bucket, node string, s workercmd.CopyState)
}

// Settings apply to the supervision tree of one bucket on one node. They can't change while that
// tree runs.
type Settings struct {
	// Connections is the number of connections per replication.
	Connections int
	Limits      workercmd.Limits
}

// Replicate returns the supervision tree of a bucket's streams into a node, and a
// handle to control them.
type Replicate func(bucket, node string, s Settings) (supervisor.ChildSpec, Replications, error)

// Replications is a worker's interface to the streams into its node. A *dcp.Manager implements it.
type Replications interface {
	Prepare(ctx context.Context, epoch uint64) error
	Resume(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error
	RollBack(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error
	ResumeLater(ctx context.Context, epoch uint64, wanted map[uint16]string) error
	Retain(ctx context.Context, epoch uint64, owner string, wanted map[uint16]string) error
	Takeover(ctx context.Context, epoch uint64, owner string, vb uint16, producer string) error
	Release(ctx context.Context, epoch uint64, owner string) error
	Fence(ctx context.Context, vb uint16, producer string) error
	Expel(ctx context.Context, consumers []string) error
	Disconnect(ctx context.Context) error
	Status(ctx context.Context) (dcp.Status, error)
	Flight(ctx context.Context, producer string, conn int) ([]dcp.FlightEvent, error)
	Shut(ctx context.Context) error
	TrackTraffic(vbs []uint16)
	TrafficBytes() uint64
	Heard() map[string]time.Time
	Seal() map[uint16]uint64
	Silent(node string, reason error)
	Returned(node string)
	Expect(producers []string)
	Suspend()
	Continue()
}

var _ Replications = (*dcp.Manager)(nil)

// Limit returns a worker's timeout for a command, 0 for none.
func (o Options) Limit(c workercmd.Command) time.Duration { return o.Limits.Timeout(c) }
