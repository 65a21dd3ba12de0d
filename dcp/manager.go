package dcp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// Manager controls the replications of one bucket into one node. It is a handle for the process
// that does the work. Its methods copy their arguments, and may be called from any goroutine. A
// method returns when the process replies, when the process dies, or when the context ends. In the
// last two cases the request may still be carried out.
//
// Requests that change which streams the node should have carry an epoch, a number that the caller
// raises to shut out its earlier requests. Such a request is only accepted if its epoch is the
// highest one passed to [Manager.Prepare] so far, and that Prepare has succeeded. Otherwise it
// fails with [StaleEpoch].
type Manager struct {
	opts Options
	pid  atomic.Pointer[actors.PID]
	top  *actors.PID
	// stopped means that a Stop has succeeded.
	stopped atomic.Bool
	// These fields outlive the manager's process.
	metrics *metrics
	traffic *traffic
}

func newManager(opts Options) *Manager {
	t := newTraffic()
	return &Manager{opts: opts, traffic: t, metrics: newMetrics(opts.Metrics, opts.Bucket, opts.Consumer, t)}
}

// Start runs the replications under a supervisor of their own in opts.System.
// [Manager.Stop] stops them.
func Start(ctx context.Context, opts Options) (*Manager, error) {
	opts, err := opts.validate()
	if err != nil {
		return nil, err
	}
	if opts.System == nil {
		return nil, errors.New("dcp: Options.System is nil")
	}
	m := newManager(opts)
	top := supervisor.New(m.spec())
	m.top, err = opts.System.Start(ctx, top, actors.WithKind("supervisor"))
	if err != nil {
		return nil, err
	}
	return m, nil
}

// Child returns a child spec that runs the replications of one bucket into one node under your own
// supervisor. The callback receives the [Manager] once, before the processes start. That Manager
// stays valid across restarts.
//
// A restart closes all streams, and the manager forgets its epoch and which streams you asked for.
// Calls in flight fail, and may or may not have been carried out. Nothing is replicated until you
// take these steps:
//
//  1. Call [Manager.Prepare] with a new epoch.
//  2. Read the vbuckets' states again.
//  3. Call [Manager.Resume] with all streams.
//
// The child has an inner supervisor, whose restarts your own supervisor doesn't see. To notice
// them, watch [Options].SupervisorEvents for a [supervisor.ChildStarted] of "replication manager".
func Child(id string, opts Options, ready func(*Manager)) (supervisor.ChildSpec, error) {
	opts, err := opts.validate()
	if err != nil {
		return supervisor.ChildSpec{}, err
	}
	m := newManager(opts)
	ready(m)
	return supervisor.ChildSpec{
		ID:   id,
		Type: supervisor.TypeSupervisor,
		Start: func(c *actors.Context) (*actors.PID, error) {
			return c.StartLink(supervisor.New(m.spec()), actors.WithKind("supervisor"))
		},
	}, nil
}

// spec returns the supervisor of the manager process and its replications. They restart together
// (one_for_all), because the manager's state describes the running replications, and neither is of
// any use without the other.
func (m *Manager) spec() supervisor.Spec {
	name := fmt.Sprintf("%s into %s", m.opts.Bucket, m.opts.Consumer)
	var replications *actors.PID
	return supervisor.Spec{
		Name:     "replications of " + name,
		Strategy: supervisor.OneForAll,
		// All replications go down with the manager process, so tolerate a few crashes before
		// giving up.
		Intensity: connRestarts,
		Period:    connRestartPeriod,
		Log:       m.opts.Log,
		Events:    m.opts.SupervisorEvents,
		Children: []supervisor.ChildSpec{
			{ID: "replication supervisor", Type: supervisor.TypeSupervisor, Start: func(c *actors.Context) (*actors.PID, error) {
				spec := supervisor.Spec{Name: "links of " + name, Log: m.opts.Log, Events: m.opts.SupervisorEvents}
				pid, err := c.StartLink(supervisor.New(spec), actors.WithKind("supervisor"))
				replications = pid
				return pid, err
			}},
			{ID: "replication manager", Start: func(c *actors.Context) (*actors.PID, error) {
				pid, err := c.StartLink(newManagerProcess(m.opts, replications, m.metrics, m.traffic),
					actors.WithKind("replication manager"))
				if err == nil {
					m.pid.Store(pid)
				}
				return pid, err
			}},
		},
	}
}

// Stop stops the processes that [Start] started, without contacting any node. For a planned stop,
// see [Manager.Shut]. Once Stop has succeeded, further calls do nothing.
func (m *Manager) Stop(ctx context.Context) error {
	if m.top == nil {
		return errors.New("dcp: Stop: the manager belongs to another supervisor")
	}
	if m.stopped.Load() {
		return nil
	}
	if err := m.top.Stop(ctx, actors.Shutdown); err != nil && m.top.Reason() != actors.Shutdown { //nolint:errorlint // a supervisor that gave up wraps Shutdown
		return err
	}
	err := m.metrics.awaitUnregistered(ctx)
	m.stopped.Store(err == nil)
	return err
}

func (m *Manager) request(ctx context.Context, r request) error {
	_, err := m.ask(ctx, r)
	return err
}

func (m *Manager) tell(msg notice) {
	if pid := m.pid.Load(); pid != nil {
		pid.Cast(msg)
	}
}

func (m *Manager) ask(ctx context.Context, msg any) (any, error) {
	pid := m.pid.Load()
	if pid == nil {
		return nil, fmt.Errorf("replications into %s: %w", m.opts.Consumer, actors.NoProcess)
	}
	return pid.Call(ctx, msg)
}

// Prepare begins a new epoch, and returns once nothing from an earlier epoch can take effect any
// more. Pending stream changes fail at once with [ErrSuperseded]. An epoch lower than the highest
// one so far is refused with [StaleEpoch].
//
// Earlier work may still be running in the engines, so Prepare cleans up:
//
//   - It waits for unfinished stream operations. After Limits.Grace, it resets their connections.
//   - It ends failed takeovers, as [Manager.Fence] does, or else returns [UnfencedError]. After
//     that error, don't set any vbucket state on the consumer node until a later Prepare succeeds.
//   - The first Prepare closes any connections that a previous Manager left open, and fails if it
//     can't.
func (m *Manager) Prepare(ctx context.Context, epoch uint64) error {
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) {
		p.checkAddresses()
		p.machine.prepare(id, epoch, now)
	})
}

// Apply opens and closes streams, and returns when they are all live or closed. The map gives the
// node from which to replicate each vbucket, or "" to close the vbucket's stream. Failures are
// reported in an [ApplyError]. A vbucket that fails keeps the producer that was requested for it
// before.
//
// The manager normally reopens a stream that is lost, for example in a crash. An operation such as
// a move can prevent that by passing its name as the owner: the manager then only reports the loss.
// Pass "" for no owner.
func (m *Manager) Apply(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opAdd)
}

func (m *Manager) apply(ctx context.Context, epoch uint64, owner string, changes map[uint16]string, add opKind) error {
	changes = maps.Clone(changes)
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) {
		p.machine.apply(id, epoch, owner, changes, add, now)
	})
}

// Resume is like [Manager.Apply], but never lets a local copy roll back, so that the copy loses no
// data. If the producer asks for a rollback, the stream stays closed and the vbucket fails with
// [RollbackRefused].
func (m *Manager) Resume(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opResume)
}

// RollBack opens streams that [Manager.Resume] has refused with [RollbackRefused], and this time
// lets the local copies roll back. Call it once you have compared them with the producer's copies.
//
// The rollback is only allowed over the connection on which it was refused. If that connection has
// been lost since, the producer may have lost more data, so the vbucket fails with
// [RollbackRefused] again.
func (m *Manager) RollBack(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opRollBack)
}

// Want sets the node from which to replicate each of the given vbuckets, and returns at once. The
// manager opens the streams in the background. Vbuckets whose streams have failed before (see
// Status.KeptApart) come last, one at a time. Want skips vbuckets that already have a stream or an
// operation in progress.
func (m *Manager) Want(ctx context.Context, epoch uint64, wanted map[uint16]string) error {
	return m.want(ctx, epoch, wanted, true)
}

func (m *Manager) want(ctx context.Context, epoch uint64, wanted map[uint16]string, rollBack bool) error {
	wanted = maps.Clone(wanted)
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) { p.machine.want(id, epoch, wanted, rollBack, now) })
}

// ResumeLater is like [Manager.Want], but never lets a local copy roll back, so that the copy loses
// no data. If the producer asks for a rollback, the stream stays closed. The manager then publishes
// [StreamHeld] and lists the vbucket in Status.Held.
func (m *Manager) ResumeLater(ctx context.Context, epoch uint64, wanted map[uint16]string) error {
	return m.want(ctx, epoch, wanted, false)
}

// Retain closes all streams except the wanted ones, and the manager doesn't reopen them. The map
// gives the wanted producer of each vbucket. Retain never opens a stream; use [Manager.Want] for
// that.
//
// If a vbucket has an operation in progress, its stream is closed even if the map lists it, because
// that operation may be opening a different stream.
func (m *Manager) Retain(ctx context.Context, epoch uint64, owner string, wanted map[uint16]string) error {
	wanted = maps.Clone(wanted)
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) { p.machine.retain(id, epoch, owner, wanted, now) })
}

// Takeover makes this node active for a vbucket. It first closes the vbucket's replica stream. Then
// it opens a takeover stream from producer, which transfers the last changes and the active state.
// It returns nil once this node's engine has acknowledged the active state. If the producer wants
// the copy rolled back, the producer has lost data that the copy still has. In that case nothing is
// transferred, and the vbucket fails with [RollbackRefused]. After any other error, either node may
// be active: see [Manager.Fence].
func (m *Manager) Takeover(ctx context.Context, epoch uint64, owner string, vb uint16, producer string) error {
	return m.apply(ctx, epoch, owner, map[uint16]string{vb: producer}, opResumeTakeover)
}

// Release ends an operation's ownership of its vbuckets; see [Manager.Apply]. From then on, the
// manager itself reopens their streams after a crash.
func (m *Manager) Release(ctx context.Context, epoch uint64, owner string) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.release(id, epoch, owner) })
}

// Fence closes the connection that carries vb from producer and reopens the consumer's end under
// the same name. Once it returns nil, the engine has ended every stream of the old connection, and
// the vbucket's state can be read and set again.
func (m *Manager) Fence(ctx context.Context, vb uint16, producer string) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.fence(id, vb, producer) })
}

// Expel ends any takeovers of this node's vbuckets by the given nodes, without contacting those
// nodes. It closes the DCP connections on which this node's engine is their producer. Once it
// returns nil, no takeover that they have begun can change the state of a vbucket on this node.
//
// If a vbucket is already in the dead state by then, its takeover has gone through: the other node
// is active, or becomes active when the takeover's last message reaches it.
//
// Ordinary replications to those nodes may reconnect at any time, which is harmless.
func (m *Manager) Expel(ctx context.Context, consumers []string) error {
	ctx, cancel := context.WithTimeout(ctx, ExpelTime)
	defer cancel()
	return engines{opts: m.opts}.expel(ctx, consumers)
}

// Disconnect makes this node's engine close all connections over which it receives replicas of the
// bucket, including those that another process has left behind. Stop this manager's own
// replications first, or they will reconnect.
func (m *Manager) Disconnect(ctx context.Context) error {
	_, err := engines{opts: m.opts, log: m.opts.Log}.nukeAll(ctx, nil)
	return err
}

// Refresh tells the manager that [Options].Endpoints now returns different certificates,
// credentials or features. It returns at once.
//
// The replications then reconnect with the new settings, one at a time. Each waits until none of
// its vbuckets has an operation in progress. ReplicationStatus.Outdated is true for those that have
// yet to reconnect.
func (m *Manager) Refresh(ctx context.Context) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.refresh(id) })
}

// Shut stops the replications gracefully: it closes the streams of every replication at the
// consumer, then ends the replications. The timeout for each replication is Limits.Close. Later
// calls fail with [ErrShut].
func (m *Manager) Shut(ctx context.Context) error {
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) { p.machine.shut(id, now) })
}

// Suspend tells the manager that its callers have gone away, for example because their network
// connection has broken. It never blocks.
//
// Stream changes that have not reached an engine yet fail with [ErrSuspended], so that they can't
// take effect long after their callers have given up. New requests to change streams fail too,
// until [Manager.Continue] or the next [Manager.Prepare]. The manager still finishes what the
// engines are working on, and still reopens lost streams.
func (m *Manager) Suspend() { m.tell((*managerMachine).suspend) }

// Continue undoes [Manager.Suspend]. It never blocks.
func (m *Manager) Continue() { m.tell(func(m *managerMachine, _ time.Time) { m.suspended = false }) }

// Silent tells the manager that a node has stopped responding. A frozen node keeps its sockets
// open, so without this call its replications would look alive for minutes. The manager closes the
// node's connections, and calls that need the node fail at once. Replications keep trying to
// reconnect. Silent never blocks.
func (m *Manager) Silent(node string, reason error) {
	m.tell(func(m *managerMachine, _ time.Time) { m.handleSilentNode(node, reason) })
}

// Returned tells the manager that a node is reachable again, or has its bucket again. Replications
// that are waiting to retry connect at once. Returned never blocks.
func (m *Manager) Returned(node string) {
	m.tell(func(m *managerMachine, now time.Time) { m.handleNodeReturn(node, now) })
}

// Expect sets the producers that should have a replication into this node. The metrics show an
// expected producer as down if it has no replication. Expect changes nothing else, and never
// blocks.
func (m *Manager) Expect(producers []string) { m.metrics.expect(slices.Clone(producers)) }

// Status returns a snapshot of the manager's state. It answers at once, even while peers hang.
func (m *Manager) Status(ctx context.Context) (Status, error) {
	answer, err := m.ask(ctx, statusRequest{})
	if err != nil {
		return Status{}, err
	}
	status, ok := answer.(Status)
	if !ok {
		return Status{}, fmt.Errorf("dcp: status answered with %T", answer)
	}
	return status, nil
}

// Flight returns a replication's flight record, for debugging: the latest control events on its
// current connections, oldest first. For connections that have crashed, the record is in the
// [CrashError] instead. Flight fails with [ErrNoReplication] if the replication isn't running.
func (m *Manager) Flight(ctx context.Context, producer string, conn int) ([]FlightEvent, error) {
	answer, err := m.ask(ctx, flightRequest{key: replicationKey{producer: producer, conn: conn}})
	events, _ := answer.([]FlightEvent)
	return events, err
}

// ConnectionFor returns the DCP name of the connection that carries vb from producer to this node.
func (m *Manager) ConnectionFor(producer string, vb uint16) string {
	return ConnectionName(producer, m.opts.Consumer, m.opts.Bucket, int(vb)%m.opts.Connections)
}

// Heard returns when each node last sent data over a replication of this bucket. These are the
// times in Status.Heard, but unlike [Manager.Status], Heard never blocks.
func (m *Manager) Heard() map[string]time.Time { return m.traffic.lastHeard(m.opts.Consumer) }

// TrackTraffic sets the vbuckets whose bytes [Manager.TrafficBytes] counts. An empty set costs
// nothing. It never blocks.
func (m *Manager) TrackTraffic(vbs []uint16) { m.traffic.track(vbs) }

// TrafficBytes returns how many bytes producers have sent for tracked vbuckets since
// [Manager.TrackTraffic] was first called. It never decreases, not even across restarts, and never
// blocks.
func (m *Manager) TrafficBytes() uint64 { return m.traffic.trackedBytes() }

// Seal stops this node's replicas from acknowledging any more durable writes to their actives. For
// each vbucket, it returns the highest seqno that the replica may have acknowledged so far.
// Vbuckets for which that is unknown are left out.
//
// Sealing can't be undone, so the caller should then stop the replications. Seal never blocks.
func (m *Manager) Seal() map[uint16]uint64 { return m.traffic.confirmed.Seal() }
