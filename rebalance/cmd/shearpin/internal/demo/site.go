package demo

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// site is the demo's cluster. One implementation runs in this process, the other in separate processes.
type site interface {
	// start starts a node; once there is a manager, it adds the node to the cluster.
	start(ctx context.Context, name string) error
	// open starts the manager.
	open(ctx context.Context) error
	createBucket(ctx context.Context, config rebalance.BucketConfig) error
	// rebalance returns the report of a rebalance, and when it came. If ctx ends, the rebalance is stopped.
	rebalance(ctx context.Context, keep []string, shown func(rebalance.Progress)) (*rebalance.Report, time.Time, error)
	// janitor runs the janitor, and reports whether there was nothing left to do.
	janitor(ctx context.Context) (clean bool, err error)
	// janitorRuns is how many times the janitor has run, for whatever reason.
	janitorRuns(ctx context.Context) int
	chains(ctx context.Context) (vbmap.Map, error)
	// nodes returns the nodes started so far.
	nodes() []workload.Node
	// events is the event log of the manager.
	events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error]
	// close may be called more than once.
	close(ctx context.Context) error
}

// exit is the abnormal end of a connection process.
type exit struct {
	link dcp.Replication
	// role is [dcp.RoleConsumer] or [dcp.RoleProducer].
	role string
	// cause has one text per layer, outermost first.
	cause []string
	at    time.Time
}

func (e exit) String() string {
	return fmt.Sprintf("%s connection of %s→%s%s", e.role, e.link.Producer, e.link.Consumer, because(e.cause))
}
