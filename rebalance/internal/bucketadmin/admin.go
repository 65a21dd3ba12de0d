// Package bucketadmin creates, edits, flushes, deletes and adopts buckets, and changes their
// collections. It asks the orchestrator for a turn whenever such work must not overlap with a
// rebalance or a failover.
package bucketadmin

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/fence"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
)

// Admin handles the requests that change buckets. All its exported fields must be set.
type Admin struct {
	Orchestrator *orchestrator.Control
	Snapshot     *orchestrator.Snapshot
	Limits       *cluster.Limits
	Log          *slog.Logger
	Events       *actors.Bus[cluster.Event]
	Members      *catalog.Members
	Buckets      *catalog.Buckets
	Findings     *findings.Records

	Staleness    *nodes.Staleness
	Workers      *nodes.Workers
	Creator      *nodes.Creator
	Durable      *nodes.DurableReplicas
	Engines      *nodes.Engines
	Unknown      *nodes.UnknownBuckets
	Guard        *nodes.Guard
	Health       *health.Monitor
	Eraser       *erase.Eraser
	Mirror       *mirror.Service
	NodeStatuses func() []cluster.NodeStatus
	// RevokeRoles takes the roles for a bucket away from all users.
	RevokeRoles func(ctx context.Context, bucket string) error

	Rebalances *rebalancer.Parts
	Planner    *planner.Planner
	Janitor    *janitor.Janitor
	Standalone *janitor.Standalone
	Repairer   *repair.Repairer
	Fences     *fence.Keeper
	Publisher  *publish.Publisher
	// Seed breaks ties between equally good maps.
	Seed uint64

	// edits is a lock per bucket. It keeps a failed creation of a bucket from undoing a concurrent
	// creation. It also makes the engines get edits in the order in which the edits were stored.
	edits enginecmd.KeyedLock
}
