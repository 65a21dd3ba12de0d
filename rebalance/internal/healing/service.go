package healing

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/fence"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/nodeadmin"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Parts are the dependencies of a [Service].
type Parts struct {
	Limits   *cluster.Limits
	System   *actors.System
	Log      *slog.Logger
	Settings *atomic.Pointer[settings.Live]
	Events   *actors.Bus[cluster.Event]

	Members     *catalog.Members
	Buckets     *catalog.Buckets
	Findings    *findings.Records
	Maintenance *maintenance.Window
	Commanded   *catalog.Cached[catalog.CommandedAutoFailover]
	// Shared means that several managers share the store, which elects the leader.
	Shared bool
	// Voters returns the voting members of the store, as [store.Replicated] does. It returns none
	// if the store isn't replicated.
	Voters func(context.Context) ([]store.Voter, error)
	// Managers lists the managers that are missing, or couldn't take over as the leader.
	Managers func(context.Context) ([]ManagerProblem, error)
	// ClusterStatus returns the cluster's status. The status only counts the moves that a rebalance
	// would make if the argument withForecast is set.
	ClusterStatus func(ctx context.Context, withForecast bool) (cluster.Status, error)

	Health  *health.Monitor
	Agents  *remote.Agents
	Fences  *fence.Keeper
	Guard   *nodes.Guard
	Warmups *nodes.Warmups
	Creator *nodes.Creator
	Demoter *nodes.Demoter

	Orchestrator *orchestrator.Control
	NodeAdmin    *nodeadmin.Admin
	Snapshot     func() orchestrator.View
	Failovers    *failover.Failovers
	Planner      *planner.Planner
	Janitor      *janitor.Janitor
	Repairer     *repair.Repairer
}

// Service handles the commands for automatic failover. Its methods may be called from any
// goroutine.
type Service struct {
	Parts
	// changing is locked while the settings are being changed.
	changing sync.Mutex
	// The [process] actor publishes its results in these two fields, for the service's methods to
	// read. The first is its latest decision on a failover. The second covers all other work, such
	// as rebuilding replicas.
	decision atomic.Pointer[cluster.AutoFailoverDecision]
	latest   atomic.Pointer[decision]
}

func (s *Service) latestDecision() *decision {
	return cmp.Or(s.latest.Load(), &decision{facts: &facts{}})
}

// Load reads the automatic failover settings that an operator has set with a command, while an
// earlier manager was running.
func (s *Service) Load(ctx context.Context) error {
	if err := s.Commanded.Load(ctx); err != nil {
		return err
	}
	return s.Configured(ctx)
}

// Configured applies the configuration's settings for automatic failover, and must be called
// whenever they may have changed. Each setting that has changed replaces the one that was made with
// [Service.Set].
func (s *Service) Configured(ctx context.Context) error {
	s.changing.Lock()
	defer s.changing.Unlock()
	next, configured := s.current(), s.Settings.Load().AutoFailover
	if last := s.Commanded.Last(); last != nil && last.Mode != "" && !reflect.DeepEqual(withDefaults(last.Instead), configured) {
		if err := s.Commanded.Save(ctx, catalog.CommandedAutoFailover{AutoFailoverSettings: next, Instead: configured}); err != nil {
			return err
		}
	}
	return s.prepare(ctx, next)
}

// current returns the settings in force, with their defaults.
func (s *Service) current() cluster.AutoFailoverSettings {
	configured := withDefaults(s.Settings.Load().AutoFailover)
	if last := s.Commanded.Last(); last != nil && last.Mode != "" {
		return settings.WithEdits(withDefaults(last.AutoFailoverSettings), withDefaults(last.Instead), configured)
	}
	return configured
}

func withDefaults(s cluster.AutoFailoverSettings) cluster.AutoFailoverSettings {
	return settings.MergeAutoFailover(s, s)
}

// prepare updates the store for new settings. Unless automatic failover is on, it cancels any
// rebuild of replicas that an earlier automatic failover has scheduled.
func (s *Service) prepare(ctx context.Context, next cluster.AutoFailoverSettings) error {
	if next.Mode == cluster.AutoFailoverOn {
		return nil
	}
	return s.edit(ctx, func(h *catalog.Healing) {
		h.EndRebuild(time.Now(), "automatic failover was turned off, so the replicas are left to the next rebalance")
	})
}

// Set implements Cluster.SetAutoFailover.
func (s *Service) Set(ctx context.Context, wanted cluster.AutoFailoverSettings) error {
	s.changing.Lock()
	defer s.changing.Unlock()
	next := settings.MergeAutoFailover(wanted, s.current())
	if err := settings.CheckAutoFailover(next); err != nil {
		return fmt.Errorf("rebalance: %w", err)
	}
	if next.Mode != cluster.AutoFailoverOff && !s.Members.AllWithAgents() {
		return fmt.Errorf("rebalance: %w", settings.ErrNoWitness)
	}
	if err := s.prepare(ctx, next); err != nil {
		return err
	}
	return s.Commanded.Save(ctx, catalog.CommandedAutoFailover{AutoFailoverSettings: next, Instead: s.Settings.Load().AutoFailover})
}

// Reset implements Cluster.ResetAutoFailover.
func (s *Service) Reset(ctx context.Context) error {
	return s.edit(ctx, func(h *catalog.Healing) {
		if h.Count > 0 {
			h.ResetCount()
			h.AddFailoverStep(time.Now(), "the count was reset")
		}
	})
}

// CancelRebuild implements Cluster.CancelRebuild.
func (s *Service) CancelRebuild(ctx context.Context) error {
	hasFailedOver := len(s.Members.FailedOver()) > 0 // Reconcile's rebuilds aren't stored as pending
	return s.edit(ctx, func(h *catalog.Healing) {
		h.RebuildCancelled = h.RebuildCancelled || h.Rebuild != nil || hasFailedOver
		h.EndRebuild(time.Now(), "the rebuild was cancelled, so the replicas are left to the next rebalance")
	})
}

func (s *Service) edit(ctx context.Context, edit func(*catalog.Healing)) error {
	return s.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		edit(&doc.Healing)
		return nil
	})
}

// Status implements Cluster.AutoFailover.
func (s *Service) Status() cluster.AutoFailover {
	auto := cluster.AutoFailover{AutoFailoverSettings: s.current()}
	if auto.Mode == cluster.AutoFailoverOff {
		return cluster.AutoFailover{Mode: auto.Mode}
	}
	healing := s.Members.Latest().Healing
	auto.Decision, auto.Count = s.decision.Load(), healing.Count
	if unfenced := s.Fences.Unfenced(); len(unfenced) > 0 {
		auto.Unfenced = &unfenced
	}
	f := facts{Settings: auto.AutoFailoverSettings, Healing: healing, Dates: s.latestDecision().Dates.next(&healing, time.Now())}
	if at := f.rebuildAt(); !at.IsZero() {
		run := s.Snapshot().Running
		auto.Rebuild = &cluster.Rebuild{At: at.UTC(), Running: run != nil && run.Kind == rebalancer.Rebuild}
		if !auto.Rebuild.Running {
			auto.Rebuild.Obstacle = s.latestDecision().rebuildWaitsFor()
		}
	}
	return auto
}

// Returns lists the failed-over nodes that are to be brought back automatically, with the progress
// of each. A node is listed as soon as it is recorded in the store.
func (s *Service) Returns() (all []cluster.Return) {
	if !addsBack(s.current()) {
		return nil
	}
	last := s.latestDecision()
	statuses, healing := last.returns, s.Members.Latest().Healing
	for _, p := range healing.Returns {
		next := cluster.Return{Node: p.Node}
		if i := slices.IndexFunc(statuses, func(r plannedReturn) bool { return r.Node == p.Node }); i >= 0 {
			next = statuses[i].Return
		}
		next.Planned = p.Planned && (next.Running || last.Dates.isRecent(p.Since, time.Now()))
		next.Leaving = slices.Contains(healing.Leaving.Emptying(), p.Node)
		all = append(all, next)
	}
	return all
}

// Failbacks returns the nodes that are waiting for their actives to be moved back to them, for
// [cluster.Status].Failbacks.
func (s *Service) Failbacks() []string {
	last := s.latestDecision()
	// A planned stop records a [catalog.Failback] as a precaution, but its actives can't move back
	// yet. So return nothing during a stop, and omit nodes that are failed over or being added
	// back.
	if last.awaitsStop {
		return nil
	}
	return lists.Exclude(last.FailbackNodes(), lists.Union(last.FailedOver, last.addedBackNodes())...)
}

// Stopping returns [cluster.Status].Stopping.
func (s *Service) Stopping() []string {
	return s.latestDecision().names(node.hasAnnouncedStop)
}

// Warning returns the text for [cluster.AutoFailover].Warning, which says why the settings may not
// work in this cluster. Failed-over nodes count as members here, because they may come back.
func (s *Service) Warning() string {
	members := s.Members.All()
	shape := settings.Shape{
		Nodes: len(members), Grouped: slices.ContainsFunc(members, func(n cluster.Node) bool { return n.Group != "" }),
		Shared: s.Shared, Replicas: map[string]int{}, Frozen: s.Limits.Frozen,
	}
	ctx, cancel := context.WithTimeout(context.Background(), catalog.RecordLimit)
	defer cancel()
	docs, err := s.Buckets.List(ctx)
	if err != nil {
		return fmt.Sprintf("the settings can't be checked against the buckets: %v", err)
	}
	for _, doc := range docs {
		shape.Replicas[doc.Name] = doc.Replicas
	}
	var lines []string
	for _, w := range settings.AutoFailoverWarnings(s.current(), shape) {
		lines = append(lines, w.Text)
	}
	return strings.Join(lines, "\n")
}

// Incidents implements Cluster.Incidents.
func (s *Service) Incidents() []cluster.Incident { return incidents(s.Members.Latest(), s.Returns()) }

// Reconcile implements Cluster.Reconcile. Calls must not overlap.
func (s *Service) Reconcile(
	ctx context.Context, wanted []cluster.Node, status func(context.Context) (cluster.Status, error),
) (result cluster.Reconciliation, err error) {
	g := &goal{Wanted: wanted, Origin: cluster.OriginOf(ctx, "reconciliation", "to reach the wanted nodes")}
	if g.Silent, err = s.NodeAdmin.SilentNodes(ctx, wanted); err != nil {
		return result, err
	}
	g.Now = time.Now()
	g.Unannounced = len(s.Members.Latest().Moved) > 0
	if g.Status, err = status(ctx); err != nil {
		return result, err
	}
	return actors.Call[cluster.Reconciliation](ctx, s.System.Whereis(Name), reconcileCall{ctx, g})
}
