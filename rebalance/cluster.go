package rebalance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/agentcmd"
	"github.com/shearpin/shearpin/rebalance/internal/bucketagent"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/inspect"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/logs"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/supervisor/metrics"
)

// Cluster manages a set of KV nodes for as long as it is open: it keeps them replicated, repairs them, and moves vbuckets
// between them. A process can open several clusters. All methods may be called from any goroutine.
type Cluster struct {
	root *actors.PID
	// own is the store if the cluster has to close it.
	own store.Store
	// management answers clients; nil if it is disabled.
	management *mgmt.Server
	// processes are the metrics of the processes; nil without a registerer.
	processes *metrics.Collector

	// config has no credentials: only members has access to them.
	config *Config
	limits *Limits
	logs   logs.Logs
	system *actors.System
	store  store.Store

	events            *actors.Bus[Event]
	replicationEvents *actors.Bus[dcp.Event]
	supervisorEvents  *actors.Bus[supervisor.Event]
	nodesReturned     *actors.Bus[nodes.NodeReturned]
	nodesChanged      *actors.Bus[NodeChanged]
	connections       *engineconn.Connections

	members     *catalog.Members
	health      *health.Monitor
	fleet       *nodes.Fleets
	leadership  *nodes.Leadership
	commands    *nodes.Commands
	nodes       *nodes.Nodes
	buckets     *catalog.Buckets
	publisher   *publish.Publisher
	compactor   *compaction.Compactor
	maintenance *catalog.Maintenances
	planner     *planner.Planner
	janitor     *janitor.Janitor
	control     *orchestrator.Control
	view        *inspect.View

	throttle atomic.Pointer[Throttle]
	settings atomic.Pointer[settings.Live]
	// reconfiguring is held by [Cluster.Reconfigure].
	reconfiguring sync.Mutex
	// encryption is how nodes are reached now; nil means plain TCP.
	encryption atomic.Pointer[func() (*tls.Config, error)]
	// peers is the same for agents.
	peers atomic.Pointer[func() (*tls.Config, error)]
}

// Open starts to manage a cluster. It resumes the buckets in the store: their replications start, and the janitor repairs
// what differs from their maps. Open does not wait for that, nor for any node.
func Open(ctx context.Context, config Config) (*Cluster, error) {
	config, err := settings.Check(config)
	if err != nil {
		return nil, err
	}
	var own store.Store
	if config.Store == nil {
		own = store.NewMemory()
		config.Store = own
	}
	documents, err := store.NewBuckets(ctx, config.Store)
	if err != nil {
		return nil, errors.Join(err, (&Cluster{own: own}).closeStore())
	}
	c := newCluster(config, documents, (*Cluster).sockets)
	c.own, c.leadership.Forgetful = own, own != nil
	if c.management, err = (&clientPort{c.config, c.buckets, c.publisher, c.nodes}).open(ctx); err != nil {
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	return c.start(ctx)
}

// network returns the Dial and Replicate options with which agents reach their nodes. Tests have their own.
type network func(c *Cluster) bucketagent.Options

// sockets is the real network.
func (c *Cluster) sockets() bucketagent.Options {
	c.health.Connect = func(ctx context.Context, node string) (health.Connection, error) {
		return c.fleet.Listen(c.limits.Frozen)(ctx, node)
	}
	return bucketagent.Options{
		Dial: c.connections.Dial(func(node string) (func() kv.Endpoint, bool) {
			endpoint, ok := c.members.EndpointSource(node)
			return func() kv.Endpoint {
				now := endpoint()
				now.Dial = c.health.Listen(node, now.Dial)
				return now
			}, ok
		}, c.logs.Logger),
		Replicate: func(bucket, node string, s bucketagent.Settings) (child supervisor.ChildSpec, manager bucketagent.Replications, err error) {
			child, err = dcp.Child("replications", dcp.Options{
				Bucket: bucket, Consumer: node, Endpoints: c.members.Endpoint, Limits: s.Limits.Replication,
				Connections: s.Connections, Log: c.logs.Logger, Events: c.replicationEvents,
				SupervisorEvents: c.supervisorEvents, Metrics: c.config.Metrics,
			}, func(m *dcp.Manager) { manager = m })
			return child, manager, err
		},
	}
}

// newCluster creates the parts and gives each what it uses.
func newCluster(config Config, documents *store.Buckets, connect network) *Cluster {
	c := &Cluster{
		config: &config, limits: &config.Limits, logs: logs.Logs{Logger: config.Log}, store: config.Store,
		system:            actors.NewSystem(actors.Options{Logger: config.Log}),
		events:            actors.NewBus[Event](),
		replicationEvents: actors.NewBus[dcp.Event](),
		supervisorEvents:  actors.NewBus[supervisor.Event](),
		nodesReturned:     actors.NewBus[nodes.NodeReturned](),
		nodesChanged:      actors.NewBus[NodeChanged](),
		members:           catalog.NewMembers(config),
		connections:       new(engineconn.Connections),
	}
	c.followSecrets()
	c.settings.Store(settings.Of(&config))
	c.throttle.Store(&config.Throttle)
	c.health = health.New(health.Options{
		Nodes:   func() []string { return settings.NamesOf(c.members.All()) },
		Buckets: func(node string) []string { return c.fleet.Buckets(node) }, Heard: func() map[string]time.Time { return c.fleet.Heard() },
		Frozen: c.limits.Frozen, Log: config.Log,
		Silent: func(is health.Node) error { return nodes.DownError(nodes.NodeStatus(is), nil) }, Changed: c.nodeChanged,
	})
	c.nodes = c.newNodes(documents, connect(c))
	c.maintenance = catalog.KeepMaintenance(c.store)
	c.publisher = publish.New(publish.Options{
		System: c.system, Buckets: documents, Nodes: c.members.ClientNodes, Guard: c.nodes.Guard.ForPublisher(), Generation: c.nodes.Age.Generation.Load,
		Turns: c.nodes.Turns, Send: c.nodes.Guard.SendFor(nodes.Publish), Limit: config.Limits.Query, TLS: settings.Encrypted(&config), Log: config.Log,
	})
	c.buckets = &catalog.Buckets{Buckets: documents, Events: c.events, Publisher: c.publisher}
	c.planner = &planner.Planner{Members: c.members, Buckets: c.buckets, Agents: c.nodes.Agents, Nodes: &planner.Surveyor{Send: c.nodes.Guard.SendFor(nodes.Survey), Creator: c.nodes.Creator, Health: c.health, Settings: &c.settings}, Seed: config.Seed, Logs: c.logs}
	snapshot := orchestrator.NewSnapshot()
	c.janitor = janitor.New(&janitor.Parts{
		Nodes: c.nodes, Buckets: c.buckets, Publisher: c.publisher, Events: c.events, Ended: snapshot.JanitorEnded,
	})
	c.compactor = c.newCompactor(documents)
	c.control = orchestrator.New(&orchestrator.Parts{
		Parts: rebalancer.Parts{
			Nodes: c.nodes, Buckets: c.buckets, Planner: c.planner, Janitor: c.janitor,
			Compactor: c.compactor, Events: c.events, ReplicationEvents: c.replicationEvents, NodesChanged: c.nodesChanged,
			Throttle: &c.throttle, Settings: &c.settings,
		},
		Publisher: c.publisher, Maintenance: c.maintenance, AutoFailoverSettings: catalog.KeepAutoFailover(c.store),
		NodesReturned: c.nodesReturned, Snapshot: snapshot, Resumes: c.members.AllWithAgents, Seed: config.Seed,
	})
	c.view = inspect.New(c.control, config.EventLog)
	return c
}

// followSecrets takes the credentials out of the configuration, and lets [Cluster.Reconfigure] replace certificates.
func (c *Cluster) followSecrets() {
	c.config.Credentials = kv.Credentials{}
	if settings.Encrypted(c.config) {
		c.encryption.Store(new(settings.Encryption(c.config)))
		c.config.TLS, c.config.TLSSource = nil, func() (*tls.Config, error) { return (*c.encryption.Load())() }
	}
	if c.config.Peers != nil {
		c.peers.Store(new(c.config.Peers))
		c.config.Peers = func() (*tls.Config, error) { return (*c.peers.Load())() }
	}
}

// newNodes sets up how nodes are reached, and the checks whether they may be touched.
func (c *Cluster) newNodes(documents *store.Buckets, network bucketagent.Options) *nodes.Nodes {
	local := c.newAgents(network)
	c.leadership = &nodes.Leadership{Logs: logs.Logs{Logger: c.config.Log}, Buckets: documents, Manager: nodes.RandomHex(8), Supersede: c.config.Supersede}
	c.fleet = &nodes.Fleets{Members: c.members, Local: local, Remote: c.newRemote(documents, local)}
	c.members.Changed = c.fleet.Remote.Told
	c.commands = &nodes.Commands{
		Members: c.members, Call: c.fleet.Remote.Call, While: c.health.While,
		Directly: enginecmd.NewEngines(network.Dial, func(node string) string {
			at, _ := c.members.Endpoint(node)
			return at.Addr
		}),
	}
	return nodes.New(&nodes.Nodes{
		System: c.system, Members: c.members, Buckets: documents, Store: c.store, Name: c.config.Name, Fleet: c.fleet, Leadership: c.leadership,
		Health: c.health, Line: c.commands.Line, HangUp: c.commands.Directly.Forget, Turns: new(enginecmd.Turns), Limits: c.limits, Logs: c.logs,
	}, c.commands.Send)
}

// newAgents returns the agents in this process, for nodes that have none of their own.
func (c *Cluster) newAgents(network bucketagent.Options) *bucketagent.Fleet {
	return bucketagent.New(bucketagent.Options{
		System: c.system, Dial: network.Dial, Replicate: network.Replicate, Settings: bucketagent.Settings{
			Connections: c.config.Connections,
			// A move's own watchdog gives a better error, so it has to fire first.
			Limits: bucketagent.Limits{
				State: c.config.Limits.Move.State + c.config.Limits.Grace, Query: c.config.Limits.Query, Grace: c.config.Limits.Grace,
				Replication: c.config.Limits.Replication,
			},
		},
		Log: c.config.Log, SupervisorEvents: c.supervisorEvents, StateSet: c.stateSet,
	})
}

// newRemote returns the connections to the nodes' own agents. local has the limits for both.
func (c *Cluster) newRemote(documents *store.Buckets, local *bucketagent.Fleet) *remote.Fleet {
	var until func() time.Time
	if leased, ok := c.store.(store.Leased); ok {
		until = leased.Until
	}
	return remote.New(remote.Options{
		System: c.system, Peer: c.members.AgentOf, Name: c.members.OwnName, TLS: c.config.Peers, Dial: c.config.Dial,
		Cluster: func() string { return c.nodes.Engines.Identity.Load().UUID }, Term: c.leadership.Now, Manager: c.leadership.Manager,
		Until:  until,
		Former: func(node string) []string { return c.nodes.Engines.Former(node) }, Directory: c.members.Directory,
		Serves: func(ctx context.Context, bucket, node string) (bool, error) {
			doc, err := documents.Get(ctx, bucket)
			if errors.Is(err, store.ErrNotFound) {
				err = nil
			}
			return slices.Contains(doc.Servers, node), err
		},
		Start: wire.Start{
			Connections: c.config.Connections, State: local.Limits.State, Query: local.Limits.Query, Grace: local.Limits.Grace,
			Replication: local.Limits.Replication,
		},
		Limit: local.Limit, Errors: &catalog.PeerErrors, Public: nodes.Refusal,
		Events: c.replicationEvents, SupervisorEvents: c.supervisorEvents, StateSet: c.stateSet,
		Changed: c.agentChanged, Log: c.config.Log,
	})
}

func (c *Cluster) newCompactor(documents *store.Buckets) *compaction.Compactor {
	return compaction.New(compaction.Options{
		System: c.system, Buckets: documents, Send: c.nodes.Guard.SendFor(nodes.Compact), Limit: c.config.Limits.Query, Log: c.config.Log,
		Default: func() (disabled bool, threshold, perNode int) {
			now := c.settings.Load().Compaction
			return now.Disabled || c.maintenance.On(), now.Threshold, now.PerNode
		},
		Settings: c.nodes.Creator.Compaction,
		Compacted: func(r compaction.Result) {
			c.events.Publish(FilesCompacted{
				Bucket: r.Bucket, Node: r.Node, Files: r.Files, Failed: r.Failed, Before: r.Before, After: r.After, At: time.Now(),
			})
		},
	})
}

func (c *Cluster) stateSet(bucket, node string, s agentcmd.CopyState) {
	c.events.Publish(VBucketStateSet{Bucket: bucket, Node: node, VB: s.VB, State: s.State, Topology: s.Topology, At: time.Now()})
}

// nodeChanged reports a node's new status to everything that depends on it. A rebalance comes first, so that it fails with the cause
// and not with a consequence.
func (c *Cluster) nodeChanged(is health.Change) {
	changed := NodeChanged{Before: nodes.NodeStatus(is.Before), After: nodes.NodeStatus(is.After), At: time.Now()}
	c.nodesChanged.Publish(changed)
	switch {
	case is.After.Gone():
		c.fleet.Silent(is.After.Name, nodes.DownError(changed.After, nil))
	case is.Before.State == NodeDown: // it may still be loading its buckets
		c.returned(is.After.Name)
	}
	c.events.Publish(changed)
}

// agentChanged is called when a node's agent was reached or lost, or has refused this manager.
func (c *Cluster) agentChanged(is remote.Peer) {
	var replaced *ReplacedError
	if errors.As(is.Err, &replaced) {
		c.leadership.Lost(replaced)
	}
	if node, _ := c.members.Get(is.Node); node.Agent == "" {
		return // it was only queried, or is no longer used
	}
	changed := AgentChanged{Node: is.Node, Agent: nodes.AgentStatus(is), At: time.Now()}
	c.logs.Part("agents").Info("agent_changed", "node", is.Node, "state", string(changed.Agent.State), "reason", changed.Agent.Reason)
	c.events.Publish(changed)
	if member, ok := c.members.Member(is.Node); ok && member.Membership == FailedOver && is.State == remote.Connected {
		c.nodesReturned.Publish(nodes.NodeReturned{Node: is.Node}) // its engine may still serve clients
	}
}

// returned cuts short the pauses between attempts to reach a node.
func (c *Cluster) returned(node string) {
	c.connections.Returned(node)
	c.fleet.Returned(node)
}

// tree is the supervision tree: first the subtrees for buckets on nodes, then the processes that command them. If the first part
// fails, the second restarts too, and reads from the store which subtrees there should be.
func (c *Cluster) tree() supervisor.Spec {
	worker := func(id string, start func() actors.Process) supervisor.ChildSpec {
		return supervisor.Worker(id, start, actors.WithName(id), actors.WithKind(id))
	}
	return supervisor.Spec{
		Name: "cluster", Strategy: supervisor.RestForOne, Intensity: 3, Log: c.logs.Logger, Events: c.supervisorEvents,
		Children: append(c.fleet.Children(),
			supervisor.Sub("control", supervisor.Spec{
				Name: "control", Intensity: 3, Log: c.logs.Logger, Events: c.supervisorEvents,
				Children: append(c.publisher.Children(),
					c.compactor.Child(),
					worker(planner.OutlookName, func() actors.Process {
						return &planner.OutlookProcess{Outlook: c.view.Outlook, Planner: c.planner, Log: c.logs.Part("planner")}
					}),
					worker(nodes.WatcherName, func() actors.Process {
						return c.nodes.Watcher(c.publisher, c.maintenance, c.returned, c.nodesReturned)
					}),
					worker(janitor.Name, c.janitor.Process),
					worker(orchestrator.Name, c.control.Process),
					worker(orchestrator.AutoFailoverName, c.control.AutoFailoverProcess),
					c.health.Child(), // last: the agents for all buckets exist by now, and tell it which buckets a node should have
				),
			}),
		),
	}
}

func (c *Cluster) start(ctx context.Context) (*Cluster, error) {
	err := c.members.Load(ctx)
	if err == nil {
		err = c.control.ResumeThrottle(ctx)
	}
	if err == nil {
		err = c.nodes.Engines.Load(ctx)
	}
	if err == nil {
		err = c.maintenance.Load(ctx)
	}
	if err == nil {
		err = c.control.AutoFailoverSettings.Load(ctx)
	}
	if err == nil && len(c.members.WithAgents()) > 0 {
		err = c.leadership.Take(ctx)
	}
	if err == nil {
		var generation uint64
		generation, err = c.buckets.Generation(ctx)
		c.nodes.Age.Generation.Store(generation)
	}
	if err == nil {
		err = c.members.AnnounceMoves(ctx, c.buckets.Buckets)
	}
	if err == nil {
		err = c.nodes.ResumeErasures(ctx)
	}
	if err == nil {
		err = c.view.Observe(ctx)
	}
	if err == nil {
		err = c.measure(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	root, err := c.system.Start(ctx, supervisor.New(c.tree()), actors.WithKind("supervisor"))
	if err != nil {
		c.unmeasure()
		c.commands.Directly.Close()
		return nil, errors.Join(err, c.system.Close(ctx), c.closeStore())
	}
	c.root = root
	c.leadership.Of(root)
	if leased, ok := c.store.(store.Leased); ok {
		c.leadership.Noting.Go(func() {
			select {
			case <-leased.Lost():
				root.Exit(leased.Err())
			case <-root.Done():
			}
		})
	}
	return c, nil
}

// measure registers the metrics.
func (c *Cluster) measure(ctx context.Context) error {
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
	if err := registerer.Register(c.view.Meter); err != nil {
		registerer.Unregister(collector)
		return fmt.Errorf("rebalance: Config.Metrics: %w", err)
	}
	c.processes = collector
	return nil
}

func (c *Cluster) unmeasure() {
	if c.processes != nil {
		c.config.Metrics.Unregister(c.processes)
		c.config.Metrics.Unregister(c.view.Meter)
	}
}

// closeStore closes what reads the store, and the store if it is ours.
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

// ResumesRebalances reports whether the next manager on the store will resume a rebalance that is running when this one is closed or
// lost. That is so while all active nodes have agents of their own. RetryOf in the new rebalance's report is the old one.
func (c *Cluster) ResumesRebalances() bool { return c.control.Resumes() }

// Close stops managing the cluster: it ends a running rebalance and closes all connections, and with them the replications.
// It returns when every process and goroutine has ended, or with ctx. The nodes stay as they are, and the next Open on the
// same store continues from there.
func (c *Cluster) Close(ctx context.Context) error {
	err := c.root.Stop(ctx, actors.Shutdown)
	if errors.Is(err, actors.NoProcess) {
		err = nil
	}
	c.unmeasure()
	c.commands.Directly.Close()
	err = errors.Join(err, c.system.Close(ctx))
	c.control.Close()
	c.leadership.Noting.Wait()
	return errors.Join(err, c.closeStore())
}

// closedError adds [ErrClosed] to an error if the cluster has been closed.
func (c *Cluster) closedError(err error) error {
	if err != nil && !c.root.Alive() {
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return err
}

// JanitorRuns returns how often the janitor has run, for whatever reason.
func (c *Cluster) JanitorRuns() int { return c.janitor.Runs() }

// Map returns the current map of a bucket.
func (c *Cluster) Map(ctx context.Context, bucket string) (vbmap.Map, error) {
	doc, err := c.buckets.Get(ctx, bucket)
	return doc.Map, err
}

// Nodes returns all known nodes, including failed-over ones, in the order in which they were added.
func (c *Cluster) Nodes() []Node { return c.members.All() }

// ManagementAddr returns the host:port that clients are given for [Management], empty if it is disabled.
func (c *Cluster) ManagementAddr() string { return c.publisher.Management }

// Events returns the bus for the events of the cluster.
func (c *Cluster) Events() *actors.Bus[Event] { return c.events }

// ReplicationEvents returns the bus for the events of all replications.
func (c *Cluster) ReplicationEvents() *actors.Bus[dcp.Event] { return c.replicationEvents }

// SupervisorEvents returns the bus for starts, exits and restarts of all supervised processes.
func (c *Cluster) SupervisorEvents() *actors.Bus[supervisor.Event] { return c.supervisorEvents }

// Tree returns the current supervision tree.
func (c *Cluster) Tree(ctx context.Context) (supervisor.Node, error) {
	return supervisor.Tree(ctx, c.root)
}

// AgentTrees returns the supervision trees of the agents beside the nodes, without PIDs. It takes at most two seconds: the root of an
// agent that does not answer has Err and no children.
func (c *Cluster) AgentTrees(ctx context.Context) []supervisor.Node { return c.fleet.Remote.Trees(ctx) }

// Done is closed when the cluster is no longer managed: after [Cluster.Close], or because processes failed more often than their
// supervisors allow. By then the replications have ended too, and the Cluster can no longer be used.
func (c *Cluster) Done() <-chan struct{} { return c.root.Done() }

// Err returns why the cluster is no longer managed. It is nil until then, and after [Cluster.Close].
func (c *Cluster) Err() error { return whyEnded(c.root) }

// Throttle returns the current throttle.
func (c *Cluster) Throttle() Throttle { return *c.throttle.Load() }

// whyEnded returns why a supervision tree has ended: nil if it has not, or was closed.
func whyEnded(root *actors.PID) error {
	reason := root.Reason()
	if reason == actors.Shutdown { //nolint:errorlint // a supervisor that gave up shuts down too, and says why
		return nil
	}
	return reason
}
