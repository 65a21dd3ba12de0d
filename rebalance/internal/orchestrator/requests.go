// Package orchestrator decides which of the operations that change a cluster may run at the same
// time. Only one rebalance, failover or change of members runs at a time, and the janitor repairs
// the cluster in between. The package also keeps a record of the running rebalance in the store, so
// that the next manager can report or continue it if it is interrupted.
//
// Other packages ask for their turn through [Control]. The decisions are made by
// [orchestratorMachine], and the orchestrator's process carries them out.
package orchestrator

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/reports"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// Parts are the orchestrator's dependencies.
type Parts struct {
	System   *actors.System
	Limits   *cluster.Limits
	Log      *slog.Logger
	Settings *atomic.Pointer[settings.Live]
	Throttle *atomic.Pointer[cluster.Throttle]
	Store    store.Store
	Members  *catalog.Members
	Buckets  *catalog.Buckets

	Workers      *nodes.Workers
	Creator      *nodes.Creator
	Eraser       *erase.Eraser
	Unknown      *nodes.UnknownBuckets
	NodeStatuses func() []cluster.NodeStatus
	// RemoveNode removes a node at the end of a rebalance, while no other operation runs.
	RemoveNode func(ctx context.Context, name string, removal cluster.Removal) error
	// ConfirmTTLs is called at the janitor's ticks, and after [Control.TTLsModified]. It reports
	// whether it should be called again soon.
	ConfirmTTLs func(ctx context.Context) (again bool)

	Events            *actors.Bus[cluster.Event]
	ReplicationEvents *actors.Bus[dcp.Event]
	NodesChanged      *actors.Bus[cluster.NodeChanged]

	// Rebalances is passed to each rebalance.
	Rebalances    *rebalancer.Parts
	Planner       *planner.Planner
	Janitor       *janitor.Janitor
	Failovers     *failover.Failovers
	NodesReturned *actors.Bus[nodes.NodeReturned]
	Snapshot      *Snapshot
	Reports       *reports.Archive
	// InMaintenance reports whether a maintenance window is open.
	InMaintenance func() bool
	// Resumes reports whether the next manager continues a rebalance that this one leaves behind.
	Resumes func() bool
	// ClosedError adds [cluster.ErrClosed] to an error if the cluster has been closed.
	ClosedError func(error) error
}

// Control is the orchestrator's interface to the other parts.
type Control struct {
	*Parts
	// Runs carries the start and the end of each rebalance.
	Runs    *actors.Bus[RunEvent]
	log     *slog.Logger
	records *records
	// storingBucket is held by [NewBucket.Store], so that a node's removal can wait for a
	// bucket that is about to be stored.
	storingBucket enginecmd.KeyedLock
	// isCreatingBucket is true while the machine counts new buckets. Only the process sets it.
	isCreatingBucket atomic.Bool
}

// New returns the control of a cluster. Its process must be started separately.
func New(parts *Parts) *Control {
	return &Control{
		Parts: parts, Runs: actors.NewBus[RunEvent](), log: parts.Log.With("part", "orchestrator"), records: &records{Parts: parts},
	}
}

// Child describes the orchestrator process, which serialises the requests.
func (c *Control) Child() supervisor.ChildSpec {
	return supervisor.ChildSpec{ID: Name, Start: func(parent *actors.Context) (*actors.PID, error) {
		c.endOrphan(parent.Ctx())
		o := &orchestrator{
			Control: c, machine: newOrchestratorMachine(), callers: newCallers(), retry: newRetryMachine(c.Settings.Load().Retry),
		}
		return parent.StartLink(o, actors.WithName(Name), actors.WithKind(Name))
	}}
}

// orphanTimeout matches the time that a supervisor gives a worker to stop.
const orphanTimeout = 5 * time.Second

// endOrphan stops a previous orchestrator that is still running. That can happen after its
// supervisor was killed, because the orchestrator traps exits. While it holds the registered name,
// every attempt to start a new orchestrator would fail, and the supervisor would soon exceed its
// restart intensity.
func (c *Control) endOrphan(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, orphanTimeout)
	defer cancel()
	if orphan := c.orchestrator(); orphan.Alive() && orphan.Stop(ctx, actors.Shutdown) != nil {
		orphan.Kill()
	}
}

// orchestrator returns the process. It has a new PID after a restart.
func (c *Control) orchestrator() *actors.PID { return c.System.Whereis(Name) }

// Close waits until all reports are saved.
func (c *Control) Close() { c.records.saving.Wait() } // bounded by catalog.RecordLimit

// call sends the process a request whose answer has no value.
func (c *Control) call(ctx context.Context, msg any) error {
	_, err := c.orchestrator().Call(ctx, msg)
	return err
}

// Exclusively calls change while no other operation runs. It fails if another operation is running.
// The change continues even if ctx ends.
func (c *Control) Exclusively(ctx context.Context, change func(ctx context.Context) error) error {
	return c.call(ctx, changeCall(change))
}

func changeCall(change func(context.Context) error) operationCall {
	return operationCall{work: func(ctx context.Context) (any, error) { return nil, change(ctx) }}
}

// Failover stops any running rebalance, and then fails nodes over.
func (c *Control) Failover(ctx context.Context, request catalog.Failover) (*cluster.FailoverReport, error) {
	return actors.Call[*cluster.FailoverReport](ctx, c.orchestrator(), c.failoverCall(request))
}

// AsFailover stops any running rebalance, and then calls the given function. While that function
// runs, the orchestrator treats it as a failover of the given nodes, and starts no other operation.
func (c *Control) AsFailover(ctx context.Context, nodes []string, work func(context.Context) (any, error)) (any, error) {
	return c.orchestrator().Call(ctx, operationCall{failing: nodes, work: work})
}

func (c *Control) failoverCall(request catalog.Failover) operationCall {
	return operationCall{failing: request.Nodes, work: func(ctx context.Context) (any, error) { return c.Failovers.Run(ctx, request) }}
}

// SettingsChanged applies new settings.
func (c *Control) SettingsChanged(ctx context.Context) error { return c.call(ctx, settingsChanged{}) }

// MaintenanceChanged must be called when a maintenance window has begun, changed or ended.
func (c *Control) MaintenanceChanged(ctx context.Context) error {
	return c.call(ctx, maintenanceChanged{})
}

// MaintenanceEnded is like [Control.MaintenanceChanged], but doesn't wait.
func (c *Control) MaintenanceEnded() { c.orchestrator().Send(maintenanceChanged{}) }

// Begin starts a rebalance that has been checked. The requester and the reason come from the
// [cluster.Origin] in ctx, and default to those in the [rebalancer.Order].
func (c *Control) Begin(ctx context.Context, order rebalancer.Order) (*Run, error) {
	origin := cluster.OriginOf(ctx, order.Who, order.Reason)
	order.Who, order.Reason = origin.Who, origin.Reason
	run := c.NewRun()
	run.warning = order.Warning
	var call any = startCall{run: run, order: order}
	if order.Kind != rebalancer.GracefulFailover { // that builds no replicas, so it can't replace a rebuild
		call = urgentCall{call}
	}
	if err := c.call(ctx, call); err != nil {
		return nil, err
	}
	if c.Resumes() {
		// Wait until the rebalance is in the store, so that another manager can resume it if this
		// one dies. Ignore a failed wait: the rebalance has started anyway.
		_, _ = run.await(ctx, true)
	}
	return run, nil
}

// NewRun returns the handle on a rebalance that has not been started.
func (c *Control) NewRun() *Run { return newRun(c.orchestrator(), c.Parts) }

// Start starts a rebalance without checking whether the nodes have enough memory and disk space.
func (c *Control) Start(ctx context.Context, run *Run, order rebalancer.Order) error {
	return c.call(ctx, startCall{run: run, order: order})
}

// Repair implements Cluster.Janitor.
func (c *Control) Repair(ctx context.Context) (cluster.JanitorReport, error) {
	return actors.Call[cluster.JanitorReport](ctx, c.orchestrator(), wishDemand)
}

// State implements Cluster.State.
func (c *Control) State(ctx context.Context) (cluster.State, error) {
	return actors.Call[cluster.State](ctx, c.orchestrator(), stateCall{})
}

// SetThrottle implements Cluster.SetThrottle.
func (c *Control) SetThrottle(ctx context.Context, throttle cluster.Throttle) error {
	if err := settings.CheckThrottle(throttle); err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	c.Throttle.Store(&throttle)
	return c.call(ctx, throttleChanged{})
}

// PendingRetry implements Cluster.PendingRetry.
func (c *Control) PendingRetry(ctx context.Context) (*cluster.PendingRetry, error) {
	return actors.Call[*cluster.PendingRetry](ctx, c.orchestrator(), pendingRetryCall{})
}

// CancelRetry implements Cluster.CancelRetry.
func (c *Control) CancelRetry(ctx context.Context) error { return c.call(ctx, cancelRetryCall{}) }

// CheckIdle returns an error while a rebalance, a failover or a change of members is running.
func (c *Control) CheckIdle(ctx context.Context) error { return c.call(ctx, idleCall{}) }

// KeepThrottle implements Cluster.KeepThrottle.
func (c *Control) KeepThrottle(ctx context.Context, throttle cluster.Throttle) error {
	if err := settings.CheckThrottle(throttle); err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	configured := c.Settings.Load().Throttle
	err := c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		doc.Throttle = nil
		if throttle != configured {
			doc.Throttle = &catalog.StoredThrottle{Throttle: throttle, Instead: configured}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return c.SetThrottle(ctx, throttle)
}

// ResumeThrottle restores the rebalance throttle that [Control.KeepThrottle] saved under an earlier
// manager. Each saved limit overrides the configured one, unless the configured one has changed
// since.
func (c *Control) ResumeThrottle(ctx context.Context) error {
	doc, _, err := c.Members.Read(ctx)
	if err == nil && doc.Throttle != nil {
		c.Throttle.Store(new(settings.WithEdits(doc.Throttle.Throttle, doc.Throttle.Instead, c.Settings.Load().Throttle)))
	}
	return err
}

// ForgetUnfinished keeps the next orchestrator from continuing the rebalance that the store shows
// as unfinished.
func (c *Control) ForgetUnfinished(ctx context.Context) error {
	record, isRecorded, err := c.records.running(ctx)
	if err != nil || !isRecorded || record.Unfinished == nil {
		return err
	}
	c.log.Warn("rebalance_not_resumed", "rebalance_id", record.Report.ID)
	return c.records.saveRunning(ctx, record.Kind, record.Report, nil)
}

// CurrentRun implements Cluster.CurrentRun.
func (c *Control) CurrentRun() *Run { return c.Snapshot.currentRun() }

// Run implements Cluster.Run. If the rebalance with this ID was interrupted or is no longer
// remembered, Run returns the latest rebalance that continues it, if there is one.
func (c *Control) Run(id string) *Run {
	var again *Run
	for _, run := range c.Snapshot.handles() {
		if run.id == id {
			if report := run.state.View().Report; again != nil && report != nil && report.Outcome == cluster.Interrupted {
				return again
			}
			return run
		}
		if again == nil && run.retryOf == id {
			again = run
		}
	}
	return again
}
