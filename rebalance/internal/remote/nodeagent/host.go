// Package nodeagent is "shearpin agent": the process on a KV node's machine that runs the
// replications into that node.
//
// The agent accepts commands from one manager at a time, and only for as long as that manager
// renews its session. Package bucketworker decides which commands run, and in which order. The
// agent only changes the state of a copy by itself if its node is cut off: see [fence].
package nodeagent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/guardrail"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote/admission"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/httpguard"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/supervisor/metrics"
)

// Options configure a [Host].
type Options struct {
	// Node is the node's name, Engine the host:port of its engine as seen from this machine.
	Node, Engine string
	// Own returns the endpoint of the node's own engine, and Endpoint returns the endpoint of the
	// node at a given address. They are called for each connection.
	Own      func() kv.Endpoint
	Endpoint func(node, addr string) kv.Endpoint
	// Dialer is the dialer used by the endpoints that Own and Endpoint return. It may be nil.
	Dialer *resolve.Dialer
	// Certificate means that engines may authenticate us by our client certificate.
	Certificate bool
	// Listen is the address on which the agent accepts connections from managers. It is ignored if
	// Listener is set. Peers returns the TLS configuration for those connections; nil means no TLS.
	Listen   string
	Listener net.Listener
	Peers    func() (*tls.Config, error)
	// State and Release are as in [serverOptions].
	State, Release string
	Errors         *errdata.Codecs
	Log            *slog.Logger
	// Metrics registers all metrics while the host is open; nil means none.
	Metrics prometheus.Registerer
	// ActorSystem is as in [actors.Options].
	ActorSystem *actor.ActorSystem
	// The other fields are as in cluster.AgentConfig.
	LocalTLS       string
	Expiries       func() []cluster.CertificateExpiry
	EngineFolder   string
	SetUsers       func(ctx context.Context, passwords, privileges []byte) error
	AfterAdmission func(ctx context.Context, bucket string)

	ClosesBucketsItself bool
}

// Host is a running agent. Its methods may be called from any goroutine.
type Host struct {
	Options
	system *actors.System
	root   *actors.PID

	replicationEvents *actors.Bus[dcp.Event]
	supervisorEvents  *actors.Bus[supervisor.Event]
	nodes             *nodes
	connections       *engineconn.Connections
	dial              engineconn.Dial
	pool              *bucketworker.Pool
	guardrail         *guardrail.Guard
	users             *users
	gate              *admission.Gate // nil unless the agent keeps applications out of a restarted engine
	fence             *fence
	reportedStopping  chan struct{}
	stops             *handover.Relay
	// server handles managers' requests. It is nil while it restarts.
	server atomic.Pointer[server]
	// serverLock ensures that only one [server] is open at a time. After a restart, the new server
	// waits for it until the old one has been closed.
	serverLock chan struct{}

	listener net.Listener
	http     *http.Server
	serving  task.Group
	metrics  []prometheus.Collector
	// stopping makes sure that only the first call of Close waits for [Host.reportStopping].
	// unregister makes sure that only the first call unregisters the metrics.
	stopping, unregister sync.Once
}

// Open starts an agent. It does not wait for a manager or the engine.
func Open(ctx context.Context, o Options) (*Host, error) {
	h := &Host{
		Options: o, system: actors.NewSystem(actors.Options{
			Logger: o.Log, ActorSystem: o.ActorSystem, NamePrefix: "shearpin-agent/" + o.Node + "/",
		}),
		replicationEvents: actors.NewBus[dcp.Event](), supervisorEvents: actors.NewBus[supervisor.Event](),
		nodes:       &nodes{own: o.Node, engine: o.Own, endpoint: o.Endpoint},
		connections: &engineconn.Connections{AfterAdmission: o.AfterAdmission},
		users:       &users{apply: o.SetUsers, lock: make(chan struct{}, 1)}, reportedStopping: make(chan struct{}),
		stops: handover.NewRelay(o.EngineFolder),
	}
	h.serverLock = make(chan struct{}, 1)
	h.fence = newFence(h)
	h.nodes.follow(wire.Directory{Nodes: h.fence.file.get().Directory})
	h.setUpGate()
	h.replicationEvents.Hear(func(e dcp.Event) { actors.Publish(h.system, e) })
	h.dial = h.connections.Dial(func(node string) (func() kv.Endpoint, bool) {
		_, ok := h.nodes.find(node)
		return func() kv.Endpoint {
			endpoint, _ := h.nodes.find(node)
			return endpoint
		}, ok
	}, o.Log)
	h.pool = bucketworker.New(bucketworker.Options{
		System: h.system, Dial: h.dial, Replicate: h.replicate, Endpoint: h.nodes.find, Log: o.Log, SupervisorEvents: h.supervisorEvents,
		PollsProducers: true,
		StateSet: func(bucket, node string, s workercmd.CopyState) {
			if current := h.server.Load(); current != nil {
				current.StateSet(bucket, node, s)
			}
		},
	})
	h.guardrail = &guardrail.Guard{
		Guarded: func() []string { return []string{o.Node} }, Members: h.nodes.names, Workers: h.pool, Dial: h.dial,
		Log: o.Log.With("part", "guardrail"),
	}
	if err := h.start(ctx); err != nil {
		return nil, errors.Join(err, h.Close(ctx))
	}
	return h, nil
}

func (h *Host) start(ctx context.Context) error {
	var err error
	if h.Listener != nil {
		h.listener, err = transport.Secure(h.Listener, h.Peers)
	} else {
		h.listener, err = transport.Listen(ctx, h.Listen, h.Peers)
	}
	if err != nil {
		return err
	}
	if err := h.registerMetrics(ctx); err != nil {
		return err
	}
	h.root, err = h.system.Start(ctx, supervisor.New(h.tree()), actors.WithKind("supervisor"))
	if failed, ok := errors.AsType[*supervisor.StartError](err); ok {
		return failed.Err // users don't need to know which process failed
	}
	if err != nil {
		return err
	}
	h.http = transport.Server(httpguard.Handler(h, h.Log), h.Peers, wire.ReachRequest)
	h.http.ErrorLog = slog.NewLogLogger(h.Log.With("part", "port").Handler(), slog.LevelDebug)
	h.serving.Start(func() error { return h.http.Serve(h.listener) }, func(err error) { //nolint:contextcheck // it serves until Close
		task.Report(h.Log, err)
		if !errors.Is(err, http.ErrServerClosed) {
			_ = h.root.Stop(context.Background(), fmt.Errorf("the port for managers: %w", err)) // bounded by the children's limits
		}
	})
	return nil
}

// tree returns the agent's supervision tree. If the pool of bucket workers restarts, all
// replications are lost. The HTTP request server is then restarted too, so that the manager sees
// what looks like a new agent process, and sets up the replications again.
func (h *Host) tree() supervisor.Spec {
	return supervisor.Spec{
		Name: "agent of " + h.Node, Strategy: supervisor.RestForOne, Intensity: 3, Log: h.Log, Events: h.supervisorEvents,
		Children: append(h.gateChildren(),
			h.pool.Child(),
			supervisor.Worker("server", func() actors.Process { return &serverProcess{host: h} }, actors.WithKind("server")),
			h.newWatch().Child(),
			h.guardrail.Child(),
		),
	}
}

func (h *Host) replicate(
	bucket, node string, s bucketworker.Settings,
) (child supervisor.ChildSpec, manager bucketworker.Replications, err error) {
	own := &loadGuard{nodes: h.nodes, hasLeader: h.hasLeader}
	child, err = dcp.Child("replications", dcp.Options{
		Bucket: bucket, Consumer: node, Endpoints: own.find, Limits: s.Limits.Replication, Connections: s.Connections, Log: h.Log,
		Events: h.replicationEvents, SupervisorEvents: h.supervisorEvents, Metrics: h.Metrics, RequireTraffic: true,
	}, func(m *dcp.Manager) { manager = m })
	return child, manager, err
}

// follow takes the engines' addresses from the leader, and stores them. After a restart without a
// leader, the guardrail needs them to find out whether the replicas can store writes.
func (h *Host) follow(d wire.Directory) {
	h.nodes.follow(d)
	if !slices.Equal(h.fence.file.get().Directory, d.Nodes) {
		h.fence.file.edit(func(r *fenceRecord) { r.Directory = d.Nodes })
	}
}

// hasLeader reports whether the agent obeys a manager now.
func (h *Host) hasLeader() bool {
	current := h.server.Load()
	return current != nil && current.HasLeader()
}

// addProblems adds the agent's own problems to a report. It also triggers lookups of all node
// names, so that their addresses are known when a failover needs new replications.
func (h *Host) addProblems(ctx context.Context, report *health.Report) {
	if h.Expiries != nil {
		for _, e := range h.Expiries() {
			if e.IsNear(report.Time) {
				report.Expiring = append(report.Expiring, e)
			}
		}
	}
	if h.gate != nil && report.Problem == "" {
		report.Problem = h.gate.Problem()
	}
	if h.Dialer != nil {
		report.Lookups = h.Dialer.Check(ctx, h.nodes.all()...)
	}
	if s := h.server.Load(); s != nil {
		if refusal := s.unrecorded.Load(); refusal != nil {
			report.Unwritable = refusal.Error()
		}
	}
}

// ServeHTTP handles managers' requests.
func (h *Host) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if current := h.server.Load(); current != nil {
		current.ServeHTTP(w, r)
		return
	}
	http.Error(w, "the agent is starting or shutting down", http.StatusServiceUnavailable)
}

// registerMetrics registers the metrics.
func (h *Host) registerMetrics(ctx context.Context) error {
	if h.Metrics == nil {
		return nil
	}
	processes, err := metrics.New(ctx, h.system, h.supervisorEvents)
	if err != nil {
		return err
	}
	for _, collector := range []prometheus.Collector{processes, &collector{h.Status}} {
		if err := h.Metrics.Register(collector); err != nil {
			return fmt.Errorf("metrics: %w", err)
		}
		h.metrics = append(h.metrics, collector)
	}
	return nil
}

// Close shuts the agent down. It returns when that is done or ctx ends.
func (h *Host) Close(ctx context.Context) error {
	h.stopping.Do(func() { h.reportStopping(ctx) })
	var errs []error
	if h.root != nil {
		if err := h.root.Stop(ctx, actors.Shutdown); err != nil && h.root.Alive() {
			errs = append(errs, err)
		}
		h.root.Kill() // otherwise the system's Close could wait for the stop, although ctx has ended
	}
	if h.http != nil {
		// Close the connections abruptly, because a graceful HTTP/2 shutdown would take a second.
		// That is safe: a manager handles its interrupted requests as it would after a crash of the
		// agent.
		_ = h.http.Close()
		h.serving.Wait()
	} else if h.listener != nil {
		_ = h.listener.Close()
	}
	// Only unregister once. By the time of a second Close, another agent may have registered
	// metrics with the same names.
	h.unregister.Do(func() {
		for _, collector := range h.metrics {
			h.Metrics.Unregister(collector)
		}
	})
	return errors.Join(append(errs, h.system.Close(ctx))...)
}

// HandOver asks the leading manager to move the active vbuckets off the agent's node, and waits for
// the result. See [handover.Call.Ask] for details.
func (h *Host) HandOver(ctx context.Context, kind handover.Kind) error {
	return handover.Call{Kind: kind, AgentDone: h.root.Done()}.Ask(ctx, h.stops)
}

// Addr is the host:port at which managers reach the agent.
func (h *Host) Addr() string { return h.listener.Addr().String() }

// Root is the top of the supervision tree.
func (h *Host) Root() *actors.PID { return h.root }

// Status returns the state of the agent and its manager. It is empty while the server restarts.
func (h *Host) Status() Status {
	if current := h.server.Load(); current != nil {
		return current.Status()
	}
	return Status{}
}

// serverProcess is the process that keeps a [server] open.
type serverProcess struct {
	actors.Base
	host    *Host
	engine  *engine.Engine
	server  *server
	closing sync.Once
}

// predecessorTimeout is how long a new server waits for a killed one to release the state file.
const predecessorTimeout = 30 * time.Second

func (s *serverProcess) Init(c *actors.Context) error {
	c.TrapExits() // so that the server is closed before the bucket workers stop
	select {
	case s.host.serverLock <- struct{}{}:
	case <-c.Ctx().Done():
		return context.Cause(c.Ctx())
	case <-time.After(predecessorTimeout):
		return fmt.Errorf("the previous server has not closed within %v", predecessorTimeout)
	}
	defer s.closeAtExit(c)
	return s.open(c)
}

// closeAtExit arranges for the server to be closed when the process exits. Terminate isn't enough,
// because it doesn't run if the process is killed or fails to start.
func (s *serverProcess) closeAtExit(c *actors.Context) {
	c.Go(func(ctx context.Context) any {
		<-ctx.Done()
		s.close()
		return nil
	})
	// If the process was already dead, c.Go may not have started the goroutine above, and nothing
	// would close the server. So close it here.
	if !c.Self().Alive() {
		s.close()
	}
}

func (s *serverProcess) open(c *actors.Context) error {
	h := s.host
	s.engine = engine.New(engine.Options{
		Node: h.Node, Certificate: h.Certificate, Dial: h.dial, Frozen: frozen,
		Log: h.Log, Meter: hoststat.New(h.EngineFolder), AddProblems: h.addProblems,
		Endpoint: h.Own, LocalTLS: h.LocalTLS, At: func(addr string) kv.Endpoint { return h.Endpoint(h.Node, addr) },
		ReportedStopping: h.reportedStopping,
		Stops:            h.stops,
		IdleSince:        h.pool.IdleSince,
		Fenced:           h.fence.fenced,
	})
	requests := map[string]engine.Handler{
		wire.DemoteRequest: {Changes: true, Do: h.demote}, wire.TreeRequest: {Do: h.describe}, wire.ProbeRequest: query(h.probe),
		wire.UsersRequest: change(h.users.set), wire.LogRequest: query(h.engineLog), wire.SaveRequest: query(h.save),
		wire.StallsRequest: query(func(_ context.Context, _ string, stalls backlog.Stalls) (any, error) {
			h.guardrail.Learn(stalls)
			return struct{}{}, nil
		}),
		wire.HandoverRequest: change(h.answerStop), wire.ReachRequest: query(h.reach),
	}
	maps.Copy(requests, s.engine.Handlers())
	for _, bucket := range h.pool.Buckets(h.Node) {
		if h.pool.Worker(bucket, h.Node) == nil {
			_, _ = h.pool.Stop(c.Ctx(), bucket, h.Node) // the bucket stopped with the previous supervisor, but is still listed
		}
	}
	var err error
	s.server, err = newServer(serverOptions{
		Node: h.Node, Release: h.Release, Engine: h.Engine, Workers: h.pool, Directory: h.follow, Requests: requests, State: h.State,
		Returned: h.connections.Returned, Errors: h.Errors, Events: h.replicationEvents, Stops: h.stops, Fence: h.fence,
		SupervisorEvents: h.supervisorEvents, Log: h.Log.With("part", "server"),
		User: func() string { return h.Endpoint(h.Node, h.Engine).Credentials.User },
	})
	if err != nil {
		return err
	}
	if system := h.ActorSystem; system != nil {
		marker, _ := system.ProcessRegistry.Add(system.DeadLetter, wire.InstanceID(s.server.leadership.instance))
		context.AfterFunc(c.Ctx(), func() { system.ProcessRegistry.Remove(marker) })
	}
	h.server.Store(s.server)
	h.fence.start(c, s.server.leaderSilence)
	c.Go(func(ctx context.Context) any {
		s.server.announceStops(ctx)
		return nil
	})
	c.SendAfter(reminderInterval, remind{})
	return nil
}

// frozen is how long the engine may send nothing before it counts as frozen.
const frozen = 5 * time.Second

func (s *serverProcess) Terminate(*actors.Context, error) { s.close() }

func (s *serverProcess) close() {
	s.closing.Do(func() {
		defer func() { <-s.host.serverLock }()
		s.host.server.Store(nil)
		if s.server != nil {
			_ = s.server.Close() // the next server reports what is wrong
		}
		if s.engine != nil {
			_ = s.engine.Close() // never fails
		}
	})
}

// reminderInterval is the time between two log messages about a missing manager.
const reminderInterval = time.Minute

type remind struct{}

func (s *serverProcess) HandleInfo(c *actors.Context, msg any) error {
	if _, ok := msg.(remind); !ok {
		return s.Base.HandleInfo(c, msg)
	}
	c.SendAfter(reminderInterval, remind{})
	s.logNoManager()
	return nil
}

// logNoManager logs that the agent has no manager. The node keeps working, so there may be no other
// sign of it.
func (s *serverProcess) logNoManager() {
	status := s.server.Status()
	if status.Silence == 0 {
		return
	}
	orphaned := 0
	for _, vbs := range status.Orphaned {
		orphaned += len(vbs)
	}
	s.host.Log.Warn("no_manager", "part", "server", "node", s.host.Node,
		"silence", status.Silence.Round(time.Second), "orphaned_vbuckets", orphaned)
}

// stoppingTimeout is how long [Host.reportStopping] waits for a manager to learn that the engine
// was shut down. The leading manager may run on the same machine, and be stopping too. So the
// timeout is long enough for a standby manager to become the leader.
const stoppingTimeout = 10 * time.Second

// reportStopping is called before the agent exits. If the engine is shutting down or has done so,
// it waits until a manager has learnt that from a health check. Otherwise the manager would mistake
// a reboot of the machine for a crash, and would fail the node over sooner.
func (h *Host) reportStopping(ctx context.Context) {
	if !hoststat.New(h.EngineFolder).Stopping() || h.Status().Cluster == "" { //nolint:contextcheck // Status has its own timeout
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stoppingTimeout)
	defer cancel()
	// Wait until the agent has reported the stop in its answers to two health checks. Sending one
	// answer doesn't prove that it has arrived, but the manager's next check does.
	for range 2 {
		select {
		case <-h.reportedStopping:
		case <-ctx.Done():
		}
	}
}
