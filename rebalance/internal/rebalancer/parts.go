// Package rebalancer carries out one rebalance, from its plan to its report: it takes one bucket
// after another, prepares it, moves its vbuckets, and finishes it.
package rebalancer

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Parts are the dependencies of a rebalance.
type Parts struct {
	Limits    *cluster.Limits
	Log       *slog.Logger
	Members   *catalog.Members
	Buckets   *catalog.Buckets
	Findings  *findings.Records
	Publisher *publish.Publisher

	Workers *nodes.Workers
	Creator *nodes.Creator
	Router  *nodes.Router
	Guard   *nodes.Guard
	Health  *health.Monitor
	Needed  nodes.NeededNodes

	Planner           *planner.Planner
	Janitor           Janitor
	Compactor         *compaction.Compactor
	Events            *actors.Bus[cluster.Event]
	ReplicationEvents *actors.Bus[dcp.Event]
	NodesChanged      *actors.Bus[cluster.NodeChanged]
	Throttle          *atomic.Pointer[cluster.Throttle]
	Settings          *atomic.Pointer[settings.Live]
	// ReadCopy reads every document in a node's copy of a vbucket, to check that none is
	// unreadable. It adds the result to the bucket's records of damaged or differing copies.
	ReadCopy func(ctx context.Context, bucket, node string, vb uint16) error
}

// Janitor has the methods of the janitor that a rebalance uses. They repair a bucket before its
// moves, and keep the janitor's record of which copies are in sync up to date as the moves change
// the chains.
type Janitor interface {
	Run(ctx context.Context, request janitor.Request) (cluster.JanitorReport, error)
	Join(ctx context.Context, bucket string, names []string, readmit bool) error
	Reserved(bucket string) []string
	Reserve(bucket string, joining []string, target vbmap.Map)
	Stale(bucket string, vb uint16) []string
	Claim(ctx context.Context, bucket string, epoch uint64) error
	Planned(ctx context.Context, doc store.BucketDoc) error
	Moved(ctx context.Context, bucket string, changes ...store.ChainChange) error
	RecordSources(ctx context.Context, bucket string, changes ...store.ChainChange) error
	SaveCopies(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error
	AwaitInherited(ctx context.Context, doc store.BucketDoc, nodes []string) error
	SaveOutside(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error
	Prune(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error
	Lose(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error
	ReleaseSnapshots(ctx context.Context, doc store.BucketDoc)
}

// Records stores what the next manager needs to know about a running rebalance.
type Records interface {
	// Begin records that a rebalance runs.
	Begin(ctx context.Context, order Order, report cluster.Report) error
	// Update records the rebalance's report so far.
	Update(ctx context.Context, report cluster.Report) error
}

// Command is a command to a running rebalance. It is sent as a call, which is answered when the
// command has been carried out or refused.
type Command interface{ String() string }

type (
	// PauseMoves keeps moves from starting, or lets them start again.
	PauseMoves struct{ Paused bool }
	// AbortMove aborts the move of one vbucket.
	AbortMove struct {
		Bucket string
		VB     uint16
	}
)

func (m AbortMove) String() string {
	return fmt.Sprintf("abort of the move of vb %d of %q", m.VB, m.Bucket)
}

func (m PauseMoves) String() string {
	if m.Paused {
		return "pause"
	}
	return "resume"
}

// Messages between a rebalancer and its parent process.
type (
	// Stop ends the rebalance. Moves that have begun to switch to their new chain are completed
	// first.
	Stop struct{}
	// ThrottleChanged means that the cluster has a new throttle.
	ThrottleChanged struct{}
	// Ended carries the final report. The parent announces the report, and then stops the
	// rebalancer's process.
	Ended struct {
		Report cluster.Report
		PID    *actors.PID
	}
)

// New returns the process of a rebalance. It publishes its progress in state, and sends [Ended] to
// parent when it is over.
func New(parts *Parts, records Records, id string, order Order, parent *actors.PID, state *RunState) actors.Process {
	if order.Kind == Handover {
		// A handover ignores the throttle, because it copies nothing, and has a deadline.
		unthrottled := *parts
		unthrottled.Throttle = new(atomic.Pointer[cluster.Throttle])
		unthrottled.Throttle.Store(new(cluster.Throttle))
		parts = &unthrottled
	}
	r := &rebalancer{Tracker: NewTracker(parts, id, state), records: records, order: order, parent: parent, needed: parts.Needed}
	r.report.Who, r.report.Reason = order.Who, order.Reason
	return r
}
