package rebalance

import (
	"cmp"
	"context"
	"crypto/tls"
	"path"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/bucketadmin"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/comparison"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/fence"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/guardrail"
	"github.com/shearpin/shearpin/rebalance/internal/healing"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/inspect"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/nodeadmin"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/reports"
	"github.com/shearpin/shearpin/rebalance/internal/scrub"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// This file creates the parts of a cluster, and wires them together.

// links are a cluster's ways of connecting to its KV nodes. The options have Dial and Replicate
// filled in. Without connect, the nodes' health isn't checked.
type links struct {
	bucketworker.Options
	connect func(ctx context.Context, node string) (health.Connection, error)
	lookups func(ctx context.Context, node string) string
}

// network returns a cluster's links. Tests substitute their own implementation.
type network func(c *Cluster) links

// sockets is the [network] implementation that uses real connections.
func (c *Cluster) sockets() links {
	addr := func(name string) string {
		node, _ := c.members.Get(name)
		return cmp.Or(node.Agent, node.Addr)
	}
	connect := func(ctx context.Context, node string) (health.Connection, error) {
		connection, err := c.router.Listen(c.limits.Frozen)(ctx, node)
		if err != nil {
			return nil, cmp.Or(c.dialer.Unresolved(addr(node)), err)
		}
		return connection, nil
	}
	lookups := func(ctx context.Context, node string) string { return c.dialer.Check(ctx, addr(node)) }
	workers := bucketworker.Options{
		Dial: c.connections.Dial(func(node string) (func() kv.Endpoint, bool) {
			endpoint, ok := c.members.EndpointSource(node)
			return func() kv.Endpoint {
				now := endpoint()
				now.Dial = c.health.Listen(node, now.Dial)
				return now
			}, ok
		}, c.log),
		Replicate: func(
			bucket, node string, s bucketworker.Settings,
		) (child supervisor.ChildSpec, manager bucketworker.Replications, err error) {
			events := actors.NewBus[dcp.Event]()
			events.Hear(func(e dcp.Event) {
				actors.Publish(c.system, e)
				c.replicationEvents.Publish(e)
			})
			child, err = dcp.Child("replications", dcp.Options{
				Bucket: bucket, Consumer: node, Endpoints: c.members.Endpoint, Limits: s.Limits.Replication, RequireTraffic: true,
				Connections: s.Connections, Log: health.ReplicationLog(c.log, c.isGone), Events: events,
				SupervisorEvents: c.supervisorEvents, Metrics: c.config.Metrics,
			}, func(m *dcp.Manager) { manager = m })
			return child, manager, err
		},
	}
	return links{workers, connect, lookups}
}

func (c *Cluster) isGone(node string) bool { return c.health.Node(node).Gone() }

// derived is what [Open] works out from a configuration before its defaults are filled in.
type derived struct {
	// isReadyGiven and isApplyGiven say whether the user has set those [Limits].
	isReadyGiven, isApplyGiven bool
	divergedFolder             string
	// isVolatile means that the store doesn't outlive the manager.
	isVolatile bool
}

// newCluster creates each part with all its fields. Where two parts use each other, the earlier one
// gets a function that looks the later one up when it is called.
func newCluster(config Config, d derived, documents *store.Buckets, connect network) *Cluster {
	dialer := resolve.New(config.Dial, config.LookupHost)
	config.Dial = dialer.Dial
	prefix := path.Join("shearpin", config.Name) + "/"
	c := &Cluster{
		config: &config, limits: &config.Limits, log: config.Log, store: catalog.Settling(config.Store, config.Log), dialer: dialer,
		system:            actors.NewSystem(actors.Options{Logger: config.Log, ActorSystem: config.ActorSystem, NamePrefix: prefix}),
		calls:             newCalls(),
		sources:           newTLSSources(config.Log),
		reconciling:       make(chan struct{}, 1),
		events:            actors.NewBus[Event](),
		subscribers:       actors.NewBus[Event](),
		replicationEvents: actors.NewBus[dcp.Event](),
		supervisorEvents:  actors.NewBus[supervisor.Event](),
		nodesReturned:     actors.NewBus[nodes.NodeReturned](),
		nodesChanged:      actors.NewBus[NodeChanged](),
		connections:       new(engineconn.Connections),
	}
	c.members = catalog.WatchMembers(config, func() { c.router.Remote.DirectoryChanged() })
	c.events.Hear(func(e Event) { c.subscribers.Publish(deep.Copy(e)) })
	c.subscribers.Hear(func(e Event) { actors.Publish(c.system, e) })
	c.actorSystem.Store(config.ActorSystem)
	c.followSecrets()
	c.settings.Store(settings.Of(&config))
	c.throttle.Store(&config.Throttle)
	links := connect(c)
	c.health = health.New(health.Options{
		Connect: links.connect, Lookups: links.lookups,
		Nodes:   func() []string { return settings.NamesOf(c.members.All()) },
		Buckets: func(node string) []string { return c.router.Buckets(node) },
		Heard:   func() map[string]time.Time { return c.router.Heard() },
		Clock: func(ctx context.Context, node, bucket string) (time.Time, error) {
			return c.nodes.ReadClock(ctx, node, bucket)
		},
		SlowClock:   func(ctx context.Context, node string) error { return c.comparer.DoubtExpiries(ctx, node) },
		LacksBucket: engineconn.WithoutBucket,
		Former:      c.formerBuckets, Frozen: c.limits.Frozen, Log: config.Log,
		Silent: func(node health.Node) error { return nodes.DownError(nodes.NodeStatus(node), nil) }, Changed: c.handleNodeChanged,
		Measured: func() { healing.PollNow(c.system) },
	})
	c.leadership = &nodes.Leadership{
		Log: config.Log, Buckets: documents, Manager: nodes.RandomHex(8), Supersede: config.Supersede, Volatile: d.isVolatile,
	}
	c.route(documents, links.Options)
	c.mirror = c.newMirror(documents)
	c.users = c.newUsers()
	c.nodes = c.newNodes(documents, d)
	c.maintenance = &maintenance.Window{
		System: c.system, Store: c.store, Events: c.events, Log: c.log.With("part", maintenance.Name),
		Ended: func() { c.control.MaintenanceEnded() },
	}
	c.publisher = publish.New(publish.Options{
		System: c.system, Buckets: documents, Settings: c.nodes.Creator.Published, Nodes: c.members.ClientNodes,
		Guard: c.nodes.Guard.ForPublisher(), Generation: c.nodes.Staleness.Generation.Load,
		Locks: c.nodes.ListLocks, Send: c.nodes.Guard.SendFor(nodes.Publish),
		Limit: config.Limits.Query, TLS: settings.Encrypted(&config), Log: config.Log,
		Gone: c.isGone, Cluster: func() string { return c.nodes.Engines.Identity.Load().UUID },
	})
	c.buckets = &catalog.Buckets{Buckets: documents, Events: c.events, Publisher: c.publisher}
	c.findings = &findings.Records{Store: c.store, Lose: c.lose, Log: c.log.With("part", scrub.Name)}
	c.planner = &planner.Planner{
		Members: c.members, Buckets: c.buckets, Findings: c.findings, Workers: c.nodes.Workers, Seed: config.Seed, Log: c.log,
		Send: c.nodes.Guard.SendFor(nodes.Survey), Creator: c.nodes.Creator, Health: c.health, Settings: &c.settings,
	}
	snapshot := orchestrator.NewSnapshot()
	c.reports = &reports.Archive{Store: c.store, Recent: snapshot.Reports}
	c.fences = c.newFences()
	c.janitor = c.newJanitor(snapshot, d)
	c.compactor = c.newCompactor(documents)
	c.comparer = c.newComparer()
	c.scrubber = c.newScrubber(snapshot)
	c.control = c.newControl(snapshot)
	c.bucketAdmin, c.nodeAdmin = c.newBucketAdmin(snapshot), c.newNodeAdmin()
	c.autoFailover = c.newAutoFailover(snapshot)
	c.clientCheck = c.newClientCheck()
	c.inspector = c.newInspector(snapshot)
	return c
}

// formerBuckets guesses which buckets a failed-over node still has, so that the health monitor can
// read their statistics. The guess is every bucket that an active member has. It returns nil for a
// node that isn't failed over. It does not read the store.
func (c *Cluster) formerBuckets(node string) (buckets []string) {
	if member, _ := c.members.Member(node); member.Membership == FailedOver {
		for _, other := range c.members.Active() {
			buckets = lists.Union(buckets, c.router.Buckets(other.Name))
		}
	}
	return buckets
}

// followSecrets removes the password and the certificates from c.config, where they would go stale
// when [Cluster.Reconfigure] replaces them. It clears the credentials, and replaces the TLS
// settings with functions that look up the current certificates on each call.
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

// route creates the components that deliver commands to nodes. A command goes through the node's
// agent if it has one, and otherwise straight to its KV engine.
func (c *Cluster) route(documents *store.Buckets, network bucketworker.Options) {
	local := c.newWorkers(network)
	c.router = &nodes.Router{Members: c.members, Local: local, Remote: c.newRemote(documents, local)}
	c.guardrail = &guardrail.Guard{
		Guarded: c.nodesWithoutAgents, Members: c.health.Nodes, Workers: local, Dial: network.Dial, Log: c.log.With("part", "guardrail"),
	}
	c.commands = &nodes.Commands{
		Members: c.members, Call: c.router.Remote.Call, While: c.health.While,
		Directly: enginecmd.NewEngines(network.Dial, func(node string) string {
			at, _ := c.members.Endpoint(node)
			return at.Addr
		}),
	}
}

// nodesWithoutAgents returns the nodes whose guardrails the manager controls itself.
func (c *Cluster) nodesWithoutAgents() []string {
	if c.health.Connect == nil { // scripted networks expect only the requests that their tests cause
		return nil
	}
	return slices.DeleteFunc(c.health.Nodes(), func(node string) bool {
		_, hasAgent := c.members.AgentOf(node)
		return hasAgent || c.nodes.Guard.Problem(nodes.Look, "", node) != nil // the engine is another cluster's
	})
}

func (c *Cluster) newNodes(documents *store.Buckets, d derived) *nodes.Nodes {
	return nodes.New(nodes.Options{
		System: c.system, Members: c.members, Buckets: documents, Store: c.store,
		Name: c.config.Name, Router: c.router, Agents: c.router.Remote, Leadership: c.leadership, Mirror: c.mirror,
		Health: c.health, DialLiveness: c.commands.DialLiveness, HangUp: c.commands.Directly.Forget,
		ListLocks: new(enginecmd.KeyedLock), Limits: c.limits, TotalWarmup: d.isReadyGiven, Log: c.log,
		BeforeClients: c.users.BeforeClients, BeforeLoad: c.users.BeforeLoad,
		NodeList: func(ctx context.Context) ([]byte, error) { return c.publisher.Config(ctx, publish.NodeList) },
		Refused:  func(bucket, node string, asked time.Time) { c.janitor.Repairer.Refused(bucket, node, asked) },
		Emptied: func(ctx context.Context, doc store.BucketDoc, node string) error {
			return c.janitor.Repairer.Emptied(ctx, doc, node)
		},
		Save: func(ctx context.Context, node string, what workercmd.Save) error {
			return c.janitor.Saver.Save(ctx, node, what)
		},
		Losing:  c.lose,
		Changed: func(bucket string) { c.buckets.Changed(bucket) },
	}, c.commands.Send)
}

func (c *Cluster) lose(ctx context.Context, doc store.BucketDoc, loss PossibleLoss) error {
	return c.janitor.Repairer.Lose(ctx, doc, loss)
}

// newWorkers returns the bucket workers in this process, for nodes without an agent.
func (c *Cluster) newWorkers(network bucketworker.Options) *bucketworker.Pool {
	return bucketworker.New(bucketworker.Options{
		System: c.system, Dial: network.Dial, Replicate: network.Replicate, Endpoint: c.members.Endpoint,
		Connections: c.config.Connections,
		// A vbucket state change is timed twice: by the move that asks for it, and by the
		// worker that sends it. Make the worker's timeout the longer one, so that the move's
		// fires first. The move's error is more helpful.
		Limits: workercmd.Limits{
			State: c.config.Limits.Move.State + c.config.Limits.Grace, Query: c.config.Limits.Query, Grace: c.config.Limits.Grace,
			Replication: c.config.Limits.Replication,
		},
		Log: c.config.Log, SupervisorEvents: c.supervisorEvents, StateSet: c.stateSet,
	})
}

// newRemote returns the connections to the agents that run on the nodes' machines. The agents are
// given the same timeouts as the workers in this process, which it reads from the given pool.
func (c *Cluster) newRemote(documents *store.Buckets, local *bucketworker.Pool) *remote.Agents {
	var until func() time.Time
	if leased, ok := c.store.(store.Leased); ok {
		until = leased.Until
	}
	return remote.New(remote.Options{
		System: c.system, Peer: c.members.AgentOf, Name: c.members.OwnName, TLS: c.config.Peers, Dial: c.config.Dial,
		Cluster: func() string { return c.nodes.Engines.Identity.Load().UUID }, Term: c.leadership.Term, Manager: c.leadership.Manager,
		Until:  until,
		Former: func(node string) []string { return c.nodes.Engines.Former(node) }, Directory: c.members.Directory,
		Serves: func(ctx context.Context, bucket, node string) (bool, error) {
			doc, err := documents.Get(ctx, bucket)
			return slices.Contains(doc.Servers, node), catalog.IgnoreNotFound(err)
		},
		Start: wire.Start{
			Connections: c.config.Connections, State: local.Limits.State, Query: local.Limits.Query, Grace: local.Limits.Grace,
			Replication: local.Limits.Replication,
		},
		Limit: local.Limit, Errors: &catalog.PeerErrors, Public: nodes.PublicAgentError,
		Events: c.replicationEvents, SupervisorEvents: c.supervisorEvents, Announce: c.announce, StateSet: c.stateSet,
		StopAsked: func(node string) { health.MeasureNow(c.system, node) },
		Changed:   c.handleAgentChanged, Log: c.config.Log,
	})
}

func (c *Cluster) newUsers() *users.Service {
	return &users.Service{
		Stored: catalog.Keep[users.List](c.store, record.Users), Members: c.members, Agents: c.router.Remote, Manager: c.leadership.Manager,
		Removed: catalog.Keep[[]string](c.store, record.RemovedUsers), Send: c.commands.Send,
		Health: c.health, Mirror: c.mirror, Log: c.log.With("part", users.Name),
		Delivered: func() {
			if c.management != nil {
				c.management.ForgetLogins()
			}
		},
	}
}

func (c *Cluster) newCompactor(documents *store.Buckets) *compaction.Compactor {
	return compaction.New(compaction.Options{
		Buckets: documents, Send: c.nodes.Guard.SendFor(nodes.Compact), Limit: c.config.Limits.Query, Log: c.config.Log,
		Default: func() (disabled bool, threshold, perNode int) {
			now := c.settings.Load().Compaction
			return now.Disabled || c.maintenance.On(), now.Threshold, now.PerNode
		},
		Settings: c.nodes.Creator.Compaction, TombstoneAge: c.nodes.Creator.TombstoneAge, FreeDisk: c.health.FreeDisk,
		EvictsKeys: func(node, bucket string) bool { return c.health.Memory(node, bucket).Ejects == health.EjectsDocuments },
		Compacted: func(r compaction.Result) {
			c.events.Publish(FilesCompacted{
				Bucket: r.Bucket, Node: r.Node, Files: r.Files, Failed: r.Failed, Before: r.Before, After: r.After, At: time.Now(),
			})
		},
	})
}

func (c *Cluster) newJanitor(snapshot *orchestrator.Snapshot, d derived) *janitor.Janitor {
	n := c.nodes
	return janitor.New(&janitor.Parts{
		System: c.system, Limits: c.limits, Log: c.log, Members: c.members,
		Buckets: c.buckets, Findings: c.findings, Store: c.store, DivergedFolder: d.divergedFolder, TotalSave: d.isApplyGiven,
		Staleness: n.Staleness, Workers: n.Workers, Creator: n.Creator,
		Demoter: n.Demoter, Engines: n.Engines, Eraser: n.Eraser, Router: c.router, Mirror: c.mirror, Unknown: n.Unknown,
		Agents: c.router.Remote, Retirer: n.Retirer, Guard: n.Guard, Health: c.health, Needed: n.Needed(c.nodesChanged),
		Publisher: c.publisher, Events: c.events, Ended: snapshot.JanitorEnded, Maintenance: c.maintenance,
		Guardrail: c.guardrail, LiftFences: c.fences.LiftOn,
		Polls: c.health.Connect != nil, // scripted networks expect only the requests that their tests cause
	})
}

func (c *Cluster) newControl(snapshot *orchestrator.Snapshot) *orchestrator.Control {
	n := c.nodes
	return orchestrator.New(&orchestrator.Parts{
		System: c.system, Limits: c.limits, Log: c.log, Settings: &c.settings, Throttle: &c.throttle, Store: c.store,
		Members: c.members, Buckets: c.buckets,
		Workers: n.Workers, Creator: n.Creator, Eraser: n.Eraser, Unknown: n.Unknown, NodeStatuses: n.NodeStatuses,
		Events: c.events, ReplicationEvents: c.replicationEvents, NodesChanged: c.nodesChanged, NodesReturned: c.nodesReturned,
		Rebalances: &rebalancer.Parts{
			Limits: c.limits, Log: c.log, Settings: &c.settings, Throttle: &c.throttle, Members: c.members, Buckets: c.buckets,
			Workers: n.Workers, Creator: n.Creator, Router: c.router, Guard: n.Guard, Health: c.health, Needed: n.Needed(c.nodesChanged),
			Planner: c.planner, Janitor: c.janitor, Compactor: c.compactor,
			Findings: c.findings, Publisher: c.publisher, ReadCopy: c.comparer.ReadCopy,
			Events: c.events, ReplicationEvents: c.replicationEvents, NodesChanged: c.nodesChanged,
		},
		Failovers: &failover.Failovers{
			Limits: c.limits, Log: c.log, Members: c.members, Buckets: c.buckets, Guard: n.Guard, Router: c.router, Health: c.health,
			Findings: c.findings, Repairer: c.janitor.Repairer, Events: c.events, Automatic: actors.NewBus[FailoverEnded](),
		},
		Planner: c.planner, Janitor: c.janitor, InMaintenance: c.maintenance.On, Reports: c.reports,
		Snapshot: snapshot, Resumes: c.members.AllWithAgents, ClosedError: c.closedError,
		ConfirmTTLs: func(ctx context.Context) bool { return c.bucketAdmin.ConfirmTTLs(ctx) },
		RemoveNode: func(ctx context.Context, name string, removal Removal) error {
			return c.nodeAdmin.RemoveInTurn(ctx, name, removal)
		},
	})
}

func (c *Cluster) newBucketAdmin(snapshot *orchestrator.Snapshot) *bucketadmin.Admin {
	n := c.nodes
	return &bucketadmin.Admin{
		Orchestrator: c.control, Snapshot: snapshot, Limits: c.limits, Log: c.log.With("part", orchestrator.Name), Events: c.events,
		Members: c.members, Buckets: c.buckets,
		Staleness: n.Staleness, Workers: n.Workers, Creator: n.Creator, Durable: &n.Durable, Engines: n.Engines, Unknown: n.Unknown,
		Guard: n.Guard, Eraser: n.Eraser, Mirror: c.mirror, NodeStatuses: n.NodeStatuses, RevokeRoles: c.users.RevokeBucket,
		Rebalances: c.control.Rebalances, Planner: c.planner, Janitor: c.janitor, Fences: c.fences, Publisher: c.publisher,
		Findings: c.findings, Health: c.health, Repairer: c.janitor.Repairer, Standalone: c.janitor.Standalone, Seed: c.config.Seed,
	}
}

func (c *Cluster) newNodeAdmin() *nodeadmin.Admin {
	n := c.nodes
	return &nodeadmin.Admin{
		Orchestrator: c.control, System: c.system, Log: c.log.With("part", orchestrator.Name), Members: c.members, Buckets: c.buckets,
		Workers: n.Workers, Creator: n.Creator, Demoter: n.Demoter, Warmups: n.Warmups, Engines: n.Engines, Unknown: n.Unknown,
		Router: c.router, Retirer: n.Retirer, Guard: n.Guard, Leadership: c.leadership, NodeStatuses: n.NodeStatuses,
		Rebalances: c.control.Rebalances, Planner: c.planner, Janitor: c.janitor, Failovers: c.control.Failovers, Publisher: c.publisher,
		Agents: c.router.Remote, Health: c.health, Repairer: c.janitor.Repairer, Standalone: c.janitor.Standalone,
	}
}

func (c *Cluster) newFences() *fence.Keeper {
	_, shared := c.store.(store.Leased)
	return &fence.Keeper{
		Members: c.members, Buckets: c.buckets, Maintenance: c.maintenance, Shared: shared,
		AutoFailover: func() AutoFailoverSettings { return c.autoFailover.Status().AutoFailoverSettings },
		Agents:       c.router.Remote, Health: c.health, Guard: c.nodes.Guard, Log: c.log.With("part", fence.Name),
	}
}

func (c *Cluster) newAutoFailover(snapshot *orchestrator.Snapshot) *healing.Service {
	_, shared := c.store.(store.Leased)
	return &healing.Service{
		System: c.system, Limits: c.limits, Log: c.log, Settings: &c.settings, Events: c.events,
		Members: c.members, Buckets: c.buckets, Maintenance: c.maintenance, Commanded: catalog.KeepAutoFailover(c.store), Shared: shared,
		Health: c.health, Agents: c.router.Remote, Fences: c.fences, Guard: c.nodes.Guard, Warmups: c.nodes.Warmups,
		Creator: c.nodes.Creator, Demoter: c.nodes.Demoter, Findings: c.findings, Voters: c.voters, Managers: c.managerProblems,
		Orchestrator: c.control, NodeAdmin: c.nodeAdmin, Snapshot: snapshot.View,
		Failovers: c.control.Failovers, Planner: c.planner, Janitor: c.janitor, Repairer: c.janitor.Repairer,
		ClusterStatus: func(ctx context.Context, withForecast bool) (Status, error) {
			return c.inspector.ReadStatus(ctx, withForecast)
		},
	}
}

func (c *Cluster) newInspector(snapshot *orchestrator.Snapshot) *inspect.Inspector {
	n := c.nodes
	return inspect.New(inspect.Parts{
		System: c.system, Events: c.subscribers, ReplicationEvents: c.replicationEvents,
		Members: c.members, Buckets: c.buckets, Maintenance: c.maintenance, BucketConfig: n.Creator.Stored,
		Workers: n.Workers, Guard: n.Guard, Health: c.health, Engines: n.Guard.SendFor(nodes.Look),
		Identity:     func() ClusterIdentity { return n.Engines.Identity.Load().ClusterIdentity },
		NodeStatuses: n.NodeStatuses, Erasures: n.Eraser.Left, UnknownBuckets: n.Unknown.List,
		UsersBehind: c.users.Behind, AgentAnswers: c.router.Remote.Answers, Fenced: c.router.Remote.Fenced,
		Differences: n.Reported.Differences, ClientCheck: c.clientCheck.Report, Findings: c.findings,
		Reports: c.reports, Comparison: c.scrubber.Status, FailingCompactions: c.compactor.Failing,
		Orchestrator: c.control, AutoFailover: c.autoFailover, Snapshot: snapshot.View, Contested: c.janitor.Standalone.Contested,
		LimitsOf: c.bucketAdmin.LimitsOf, Safety: c.janitor.Repairer.Safety, FailoverLosses: c.control.Failovers.KnownLosses,
	}, c.config.EventLog)
}

func (c *Cluster) newComparer() *comparison.Comparer {
	n := c.nodes
	return &comparison.Comparer{
		Buckets: c.buckets, BucketConfig: n.Creator.Stored, Workers: n.Workers, Health: c.health,
		Engines: n.Guard.SendFor(nodes.Look), Access: c.router.Access, Findings: c.findings,
	}
}

func (c *Cluster) newScrubber(snapshot *orchestrator.Snapshot) *scrub.Scrubber {
	return &scrub.Scrubber{
		Store: c.store, Buckets: c.buckets, Findings: c.findings, Members: c.members, Maintenance: c.maintenance,
		Health: c.health, Guard: c.nodes.Guard, Comparer: c.comparer, Log: c.log.With("part", scrub.Name),
		Interval: func() time.Duration { return c.settings.Load().VerifyInterval },
		State:    func() State { return snapshot.View().State },
		Reports:  snapshot.Reports,
	}
}
