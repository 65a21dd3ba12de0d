package rebalance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/bucketadmin"
	"github.com/shearpin/shearpin/rebalance/internal/cache"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/clientcheck"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/comparison"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/fence"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/guardrail"
	"github.com/shearpin/shearpin/rebalance/internal/healing"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/inspect"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/nodeadmin"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/reports"
	"github.com/shearpin/shearpin/rebalance/internal/scrub"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/supervisor/metrics"
)

// Cluster manages a set of KV nodes for as long as it is open: it keeps them replicated, repairs
// them, and moves vbuckets between them. A process can open several clusters. All methods may be
// called from any goroutine.
//
// Methods copy the slices and maps that they are given. The caller may modify returned slices and
// maps, except those inside errors. Once the cluster is closed or has stopped by itself, methods
// change nothing and fail with [ErrClosed]. Only [Cluster.EventLog] and the methods that return no
// error keep working.
//
// A failed write to [Config].Store normally has no lasting effect. The store may commit a write and
// still return an error, for example if the context ends during the commit, but the manager undoes
// that write before it stores anything else. However, if the manager stops before the undo has
// succeeded, the next manager may see the failed write.
type Cluster struct {
	root  *actors.PID
	calls *calls
	// own is the store if Open created it, so that the cluster must close it. Otherwise it is nil.
	own store.Store
	// management serves the HTTP port for clients; nil if the port is disabled.
	management *mgmt.Server
	// processes is the Prometheus collector for the metrics of the cluster's actor processes. It is
	// nil if [Config].Metrics is nil, and after the metrics have been unregistered.
	processes atomic.Pointer[metrics.Collector]

	// config is the configuration, with the user and password cleared. Those are kept only in
	// c.members.
	config *Config
	limits *Limits
	log    *slog.Logger
	system *actors.System
	store  catalog.SettlingStore
	// actorSystem is the Proto.Actor system that is shared with the embedding program. It is nil
	// until that program sets [Config].ActorSystem or calls [Cluster.ActorSystem].
	actorSystem atomic.Pointer[actor.ActorSystem]

	// events is the internal bus on which the cluster's components publish. A copy of each event is
	// forwarded to the subscribers bus, which the embedding program and the event log read.
	events            *actors.Bus[Event]
	subscribers       *actors.Bus[Event]
	replicationEvents *actors.Bus[dcp.Event]
	supervisorEvents  *actors.Bus[supervisor.Event]
	nodesReturned     *actors.Bus[nodes.NodeReturned]
	nodesChanged      *actors.Bus[NodeChanged]
	connections       *engineconn.Connections
	dialer            *resolve.Dialer

	members     *catalog.Members
	health      *health.Monitor
	router      *nodes.Router
	leadership  *nodes.Leadership
	commands    *nodes.Commands
	nodes       *nodes.Nodes
	mirror      *mirror.Service
	buckets     *catalog.Buckets
	publisher   *publish.Publisher
	compactor   *compaction.Compactor
	guardrail   *guardrail.Guard
	maintenance *maintenance.Window
	reports     *reports.Archive
	findings    *findings.Records
	planner     *planner.Planner
	janitor     *janitor.Janitor
	control     *orchestrator.Control
	bucketAdmin *bucketadmin.Admin
	nodeAdmin   *nodeadmin.Admin
	inspector   *inspect.Inspector
	comparer    *comparison.Comparer
	scrubber    *scrub.Scrubber
	clientCheck *clientcheck.Checker

	autoFailover *healing.Service
	fences       *fence.Keeper
	users        *users.Service
	// reconciling is a semaphore that serialises calls of [Cluster.Reconcile], and guards owner.
	reconciling chan struct{}
	owner       *owner

	throttle atomic.Pointer[Throttle]
	settings atomic.Pointer[settings.Live]
	// reconfiguring is held by [Cluster.Reconfigure].
	reconfiguring sync.Mutex
	// reconfigured gets each configuration that Reconfigure applies, as it was given. It may be
	// nil, and is a pointer so that this type stays comparable.
	reconfigured *func(Config)
	// encryption is the current TLS configuration for nodes; nil means plain TCP.
	encryption atomic.Pointer[func() (*tls.Config, error)]
	// peers is the current TLS configuration for agents.
	peers atomic.Pointer[func() (*tls.Config, error)]
	// sources guards the calls of the embedding program's TLS sources.
	sources *tlsSources
}

// Open starts managing a cluster. It resumes the buckets in the store: their replications start,
// and the janitor repairs any differences from their maps. Open does not wait for the repairs, or
// for any node.
//
// Open guards against being given another cluster's store. If [Config].Nodes is set, it fails with
// [ErrForeignStore] unless the cluster in the store has the name [Config].Name, or has a node at
// one of those nodes' addresses. If [Config].NodesOnlySeed is set and there is no name, that check
// is left to [Cluster.Reconcile] and [Cluster.AddNode].
//
// Open also guards against an outdated configuration. If [Config].Nodes gives a member a new
// address, Open probes the old address for a few seconds at most. It fails with an
// *[AnotherEngineError] if the member's engine still answers at the old address, unless both
// addresses lead to the same engine.
func Open(ctx context.Context, config Config) (*Cluster, error) {
	sources := newTLSSources(config.Log)
	config.TLSSource, config.Peers = sources.guard(config.TLSSource), sources.guard(config.Peers)
	return openWith(ctx, sources, func() (*Cluster, error) { return openCluster(ctx, config, sources) })
}

func openCluster(ctx context.Context, config Config, sources *tlsSources) (*Cluster, error) {
	given := config.Limits
	config, err := settings.Check(config)
	if err != nil {
		return nil, err
	}
	var own store.Store
	if config.Store == nil {
		own = volatileStore{store.NewMemory()}
		config.Store = own
	}
	_, isVolatile := config.Store.(volatileStore)
	folder, err := divergedFolder(config)
	if err != nil {
		return nil, err
	}
	config.Store = catalog.Settling(config.Store, config.Log)
	owner, err := ownerOf(ctx, config)
	if err != nil {
		return nil, errors.Join(err, (&Cluster{own: own}).closeStore())
	}
	documents, err := openStore(ctx, &config)
	if err != nil {
		return nil, errors.Join(err, (&Cluster{own: own}).closeStore())
	}
	d := derived{isReadyGiven: given.Ready > 0, isApplyGiven: given.Apply > 0, divergedFolder: folder, isVolatile: isVolatile}
	c := newCluster(config, d, documents, (*Cluster).sockets)
	c.owner, c.sources, c.own = &owner, sources, own
	port := &clientPort{c.config, c.buckets, c.publisher, c.nodes, c.users, c.bucketAdmin}
	if c.management, err = port.open(ctx); err != nil {
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	return c.start(ctx)
}

// divergedFolder returns [Config].DivergedFolder or its default. Without a folder, a crash of an
// engine could leave vbuckets offline, because their diverged copies couldn't be replaced.
func divergedFolder(config Config) (string, error) {
	file := store.FilePath(config.Store)
	if config.DivergedFolder != "" || file == "" {
		return config.DivergedFolder, nil
	}
	return filepath.Abs(filepath.Join(filepath.Dir(file), "diverged"))
}

func (c *Cluster) stateSet(bucket, node string, s workercmd.CopyState) {
	c.events.Publish(VBucketStateSet{Bucket: bucket, Node: node, VB: s.VB, State: s.State, Topology: s.Topology, At: time.Now()})
}

// handleNodeChanged reports a node's new status to everything that depends on it. A running
// rebalance is notified first, so that it fails with the root cause rather than a follow-on error.
func (c *Cluster) handleNodeChanged(change health.Change) {
	changed := NodeChanged{Before: nodes.NodeStatus(change.Before), After: nodes.NodeStatus(change.After), At: time.Now()}
	c.nodesChanged.Publish(changed)
	switch {
	case change.After.Gone():
		c.router.Silent(change.After.Name, nodes.DownError(changed.After, nil))
	case change.Before.State == NodeDown: // it may still be loading its buckets
		c.handleNodeReturn(change.After.Name)
	}
	c.events.Publish(changed)
}

// handleAgentChanged is called when a node's agent was reached or lost, or has refused
// this manager.
func (c *Cluster) handleAgentChanged(peer remote.Peer) {
	if replaced, ok := errors.AsType[*ReplacedError](peer.Err); ok {
		c.leadership.Lost(replaced)
	}
	if node, _ := c.members.Get(peer.Node); node.Agent == "" {
		return // it was only queried, or is no longer used
	}
	c.janitor.Repairer.StreamsInterrupted(peer.Node)
	changed := AgentChanged{Node: peer.Node, Agent: nodes.AgentStatus(peer), At: time.Now()}
	c.log.With("part", "agents").Info("agent_changed", "node", peer.Node,
		"state", string(changed.Agent.State), "reason", changed.Agent.Reason)
	c.events.Publish(changed)
	if member, ok := c.members.Member(peer.Node); ok && member.Membership == FailedOver && peer.State == remote.Connected {
		c.nodesReturned.Publish(nodes.NodeReturned{Node: peer.Node}) // its engine may still serve clients
	}
}

// handleNodeReturn is called when a node is reachable again. It makes everything that is waiting to
// reconnect to the node retry at once.
func (c *Cluster) handleNodeReturn(node string) {
	c.connections.Returned(node)
	c.router.Returned(node)
}

// tree returns the cluster's supervision tree. The workers come first: a subtree for each bucket on
// each node without an agent, and then the connections to the agents. They are followed by the
// "control" subtree, whose processes direct the workers. If the workers' part of the tree fails,
// the control subtree restarts too, and finds out from the store which workers should exist.
func (c *Cluster) tree() supervisor.Spec {
	worker := func(id string, start func() actors.Process) supervisor.ChildSpec {
		return supervisor.Worker(id, start, actors.WithName(id), actors.WithKind(id))
	}
	return supervisor.Spec{
		Name: "cluster", Strategy: supervisor.RestForOne, Intensity: 3, Log: c.log, Events: c.supervisorEvents,
		Children: append(c.router.Children(),
			supervisor.Sub("control", supervisor.Spec{
				Name: "control", Intensity: 3, Log: c.log, Events: c.supervisorEvents,
				Children: append(c.publisher.Children(),
					c.compactor.Child(),
					worker(cache.Name, func() actors.Process {
						return &cache.Process{
							Buckets: c.buckets.Buckets, Creator: c.nodes.Creator, Guard: c.nodes.Guard, Health: c.health,
							Log: c.log.With("part", cache.Name),
						}
					}),
					worker(planner.ForecasterName, func() actors.Process {
						return &planner.ForecastProcess{
							Forecaster: c.inspector.Forecaster, Planner: c.planner, Log: c.log.With("part", "planner"),
						}
					}),
					worker(nodes.WatcherName, func() actors.Process {
						return c.nodes.Watcher(c.publisher, c.maintenance, c.handleNodeReturn, c.nodesReturned)
					}),
					worker(janitor.Name, c.janitor.Process),
					c.control.Child(),
					worker(maintenance.Name, c.maintenance.Process),
					worker(healing.Name, c.autoFailover.Process),
					worker(fence.Name, c.fences.Process),
					worker(users.Name, c.users.Process),
					worker(scrub.Name, c.scrubber.Process),
					worker(clientcheck.Name, c.clientCheck.Process),
					c.guardrail.Child(),
					c.health.Child(), // last, because it asks the bucket workers, which exist by now, which buckets a node should have
				),
			}),
		),
	}
}

// load reads the state of the cluster's components from the store, and registers the metrics.
func (c *Cluster) load(ctx context.Context) error {
	for _, step := range []func(context.Context) error{
		func(ctx context.Context) error { return c.members.Load(ctx, c.buckets.Buckets) },
		c.control.ResumeThrottle,
		c.nodes.Engines.Load,
		c.maintenance.Load,
		c.autoFailover.Load,
		c.users.Load,
		c.janitor.LoadStalls,
		c.takeTerm,
		func(ctx context.Context) error { return c.members.AnnounceMoves(ctx, c.buckets.Buckets) },
		c.bucketAdmin.DoubtRestoredRecords,
		c.nodes.ResumeErasures,
		c.inspector.Observe,
		c.registerMetrics,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// takeTerm starts a new leadership term, without which the nodes' agents would refuse this
// manager's commands. No term is needed if no node has an agent.
//
// With or without agents, takeTerm then loads the store's generation, a counter that goes up
// whenever the store is restored.
func (c *Cluster) takeTerm(ctx context.Context) error {
	if len(c.members.WithAgents()) > 0 {
		if err := c.leadership.Take(ctx); err != nil {
			return err
		}
	}
	generation, err := c.leadership.Generation(ctx)
	c.nodes.Staleness.Generation.Store(generation)
	return err
}

func (c *Cluster) start(ctx context.Context) (*Cluster, error) {
	if err := c.load(ctx); err != nil {
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	root, err := c.system.Start(ctx, supervisor.New(c.tree()), actors.WithKind("supervisor"))
	if err != nil {
		c.unregisterMetrics()
		c.commands.Directly.Close()
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	c.root = root
	c.leadership.SetRoot(root)
	c.whileRunning(ctx, c.store.KeepSettling)
	c.whileRunning(ctx, c.watchOwnWork)
	c.whileRunning(ctx, c.mirror.Run)
	c.whileRunning(ctx, func(ctx context.Context) {
		<-ctx.Done()
		c.subscribers.EndSubscriptions()
		c.replicationEvents.EndSubscriptions()
		c.supervisorEvents.EndSubscriptions()
	})
	if leased, ok := c.store.(store.Leased); ok {
		c.whileRunning(ctx, func(ctx context.Context) {
			select {
			case <-leased.Lost():
				root.Exit(leased.Err())
			case <-ctx.Done():
			}
		})
	}
	return c, nil
}

// whileRunning runs work in the background, and ends its context when the cluster stops. The
// cluster can't do without that work, so a panic in it stops the cluster.
func (c *Cluster) whileRunning(ctx context.Context, work func(context.Context)) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c.leadership.PendingWrites.Start(func() error { work(ctx); return nil }, func(crash error) {
		if crash != nil {
			task.Report(c.log, crash)
			c.root.Exit(actors.NewPanicError(crash))
		}
	})
	c.leadership.PendingWrites.Go(func() {
		defer cancel()
		<-c.root.Done()
	})
}

// registerMetrics registers the cluster's metrics with [Config].Metrics, if that is set.
func (c *Cluster) registerMetrics(ctx context.Context) error {
	registerer := c.config.Metrics
	if registerer == nil {
		return nil
	}
	collector, err := metrics.New(ctx, c.system, c.supervisorEvents)
	if err != nil {
		return err
	}
	if err := registerer.Register(collector); err != nil {
		return fmt.Errorf("rebalance: Config.Metrics: %w", err)
	}
	if err := registerer.Register(c.inspector.Meter); err != nil {
		registerer.Unregister(collector)
		return fmt.Errorf("rebalance: Config.Metrics: %w", err)
	}
	c.processes.Store(collector)
	return nil
}

// unregisterMetrics removes the cluster's metrics from the Prometheus registerer. Only the first
// call has any effect. By the time of a later call, another cluster may have registered metrics
// with the same names, and the call would remove those.
func (c *Cluster) unregisterMetrics() {
	if processes := c.processes.Swap(nil); processes != nil {
		c.config.Metrics.Unregister(processes)
		c.config.Metrics.Unregister(c.inspector.Meter)
	}
}

// closeStore closes the components that read the store, and then the store itself if
// the cluster owns it.
func (c *Cluster) closeStore() error {
	var err error
	if c.management != nil {
		err = c.management.Close()
	}
	if c.own != nil {
		err = errors.Join(err, c.own.Close())
	}
	return err
}

// ResumesRebalances reports whether a rebalance that an operator has started would survive the
// shutdown or crash of this manager. If every active node has an agent, it does: the next manager
// to open the store resumes it. [Report].RetryOf then links the resumed rebalance to the original
// one.
func (c *Cluster) ResumesRebalances() bool { return c.control.Resumes() }

// Close stops managing the cluster: it ends a running rebalance and closes all connections, and
// with them the replications. It returns when every process and goroutine has ended, or when ctx is
// done. The nodes stay as they are, and the next Open on the same store continues from there. Close
// does not wait for subscribers of Proto.Actor's EventStream, so it is safe for a subscriber to
// call Close.
//
// Close first lets the takeovers finish that have begun, for as long as ctx and
// [MoveLimits].Takeover allow. If it has to interrupt one, that vbucket may be unavailable until
// the next Open, and Close returns an error.
//
// Calls that are in progress fail with [ErrClosed], and subscriptions to the cluster's events end.
// A second Close only waits for anything that is still running.
func (c *Cluster) Close(ctx context.Context) error {
	return c.closeAfter(ctx, c.finishTakeovers)
}

// closeAfter closes the cluster. It calls finish once the cluster refuses new calls, but before any
// process is stopped.
func (c *Cluster) closeAfter(ctx context.Context, finish func(context.Context) error) error {
	running := !c.isClosed()
	c.calls.cancel()
	interrupted := finish(ctx)
	c.sources.cancel()
	err := c.root.Stop(ctx, actors.Shutdown)
	if !c.root.Alive() {
		err = nil // if it has stopped for another reason, Err reports that
	}
	c.root.Kill() // otherwise the system's Close could wait for the stop, although ctx has ended
	c.unregisterMetrics()
	c.commands.Directly.Close()
	err = errors.Join(err, c.system.Close(ctx), c.calls.wait(ctx))
	c.control.Close()
	c.leadership.PendingWrites.Wait()
	if running && c.Err() == nil { // otherwise the store may have another manager by now
		ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
		defer cancel()
		if err := c.store.Settle(ctx); err != nil {
			c.log.With("part", "store").Warn("write_not_undone", "err", err)
		}
	}
	return errors.Join(interrupted, err, c.closeStore())
}

// finishTakeovers returns an error if a rebalance may still be in the middle of a takeover.
func (c *Cluster) finishTakeovers(ctx context.Context) error {
	if err := c.control.FinishTakeovers(ctx); err != nil && c.root.Alive() && c.control.CurrentRun() != nil {
		return fmt.Errorf("rebalance: a takeover may have been interrupted, and its vbucket unavailable until the next Open: %w", err)
	}
	return nil
}

// JanitorRuns returns how many times the janitor has run, for any reason.
func (c *Cluster) JanitorRuns() int { return c.janitor.Runs() }

// Map returns the current map of a bucket.
func (c *Cluster) Map(ctx context.Context, bucket string) (vbmap.Map, error) {
	return ask(ctx, c, func(ctx context.Context) (vbmap.Map, error) {
		doc, err := c.buckets.Get(ctx, bucket)
		return doc.Map, err
	})
}

// Nodes returns all known nodes, including failed-over ones, in the order in which they were added.
// To tell which are failed over, use [Cluster.Members]; for their health, [Cluster.NodeStatuses].
func (c *Cluster) Nodes() []Node { return c.members.All() }

// ManagementAddr returns the host:port of the management port, as it is advertised to clients: see
// [Management]. The result is empty if that port is disabled.
func (c *Cluster) ManagementAddr() string { return c.publisher.Management }

// ActorSystem returns the Proto.Actor system in which the cluster's processes and events are
// available. That is [Config].ActorSystem, if it is set. Otherwise the first call creates a system,
// and the processes and events appear in it from then on.
func (c *Cluster) ActorSystem() *actor.ActorSystem {
	c.actorSystem.Store(c.system.ActorSystem())
	return c.actorSystem.Load()
}

// announce takes a replication event received from a node's agent, and publishes it on the
// EventStream of the embedding program's Proto.Actor system. It skips events from an agent that
// runs in that same system, because such an agent has already published them there.
func (c *Cluster) announce(instance string, e dcp.Event) {
	if system := c.actorSystem.Load(); system != nil {
		if _, shared := system.ProcessRegistry.GetLocal(wire.InstanceID(instance)); !shared {
			actors.Publish(c.system, e)
		}
	}
}

// Events returns the bus on which the cluster publishes its events. A subscriber only receives the
// events that are published after it has subscribed. To read earlier events too, use
// [Cluster.FollowEventLog]. All subscribers receive the same values, so they must not modify the
// slices and maps in an event.
//
// When the manager stops, the subscriptions to this bus and to the two below are closed.
func (c *Cluster) Events() *actors.Bus[Event] { return c.subscribers }

// ReplicationEvents returns the bus for the events of all replications.
func (c *Cluster) ReplicationEvents() *actors.Bus[dcp.Event] { return c.replicationEvents }

// SupervisorEvents returns the bus for starts, exits and restarts of all supervised processes.
func (c *Cluster) SupervisorEvents() *actors.Bus[supervisor.Event] { return c.supervisorEvents }

// Tree returns the current supervision tree.
func (c *Cluster) Tree(ctx context.Context) (supervisor.Node, error) {
	return ask(ctx, c, func(ctx context.Context) (supervisor.Node, error) { return supervisor.Tree(ctx, c.root) })
}

// AgentTrees returns the supervision trees of the nodes' agents, without PIDs. It takes at most two
// seconds. If an agent does not answer, the root of its tree has Err set and no children.
func (c *Cluster) AgentTrees(ctx context.Context) []supervisor.Node {
	return c.router.Remote.Trees(ctx)
}

// Done returns a channel that is closed when this manager has stopped managing the cluster. That
// happens:
//
//   - after [Cluster.Close];
//   - if processes fail more often than their supervisors allow;
//   - if another manager has become the leader;
//   - if this manager steps down so that a standby can lead: see [store.Shared].
//
// By then the replications in this process have ended too, and the Cluster can no longer be used.
// [Cluster.Err] says why it has stopped.
func (c *Cluster) Done() <-chan struct{} { return c.root.Done() }

// Err returns the error that stopped the manager. It is nil while the manager runs, and after
// [Cluster.Close].
func (c *Cluster) Err() error { return whyEnded(c.root, &c.calls.closing) }

// Throttle returns the current throttle.
func (c *Cluster) Throttle() Throttle { return *c.throttle.Load() }

// whyEnded returns the error that stopped a supervision tree. It returns nil if the tree is still
// running, or was stopped by Close. That includes a tree that was killed while Close was running,
// because Close resorts to a kill when its context ends.
func whyEnded(root *actors.PID, closing *atomic.Bool) error {
	reason := root.Reason()
	if reason == actors.Shutdown || (reason == actors.Killed && closing.Load()) { //nolint:errorlint // a supervisor that gave up shuts down too, and says why
		return nil
	}
	return reason
}
