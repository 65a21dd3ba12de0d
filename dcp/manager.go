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

// Manager is a handle on the replications of one bucket into one node. Its methods may be called
// from any goroutine. Each returns when it has an answer, when the manager's process dies, or when
// its context ends; in the last two cases the request may still be carried out. Arguments are
// copied.
//
// Only requests with the current epoch may change the desired streams. An epoch is current if it is
// the highest one requested so far and [Manager.Prepare] has succeeded for it. Other requests are
// refused with [StaleEpoch].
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
// supervisor. It passes the [Manager] to ready once, before the processes start. That Manager stays
// valid across restarts.
//
// A restart closes all streams, and the new process knows neither the epoch nor the desired
// streams. Nothing is replicated until you call [Manager.Prepare] with a new epoch, and then
// [Manager.Resume] with all streams. Calls that were in flight have failed, and may or may not have
// been carried out, so read the vbuckets' states again after Prepare. Your own supervisor doesn't
// see restarts within the child: watch [Options].SupervisorEvents for a [supervisor.ChildStarted]
// of "replication manager".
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

// The strategy is one_for_all: the manager's state is worthless without the replications it
// describes, and the other way round.
func (m *Manager) spec() supervisor.Spec {
	name := fmt.Sprintf("%s into %s", m.opts.Bucket, m.opts.Consumer)
	var replications *actors.PID
	return supervisor.Spec{
		Name:     "replications of " + name,
		Strategy: supervisor.OneForAll,
		// The replications go down whenever the manager process dies, so allow it a few more
		// restarts.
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

// Prepare begins a new epoch. Pending calls of lower epochs fail with [ErrSuperseded] at once, and
// Prepare returns when none of their requests is in flight. To that end, it resets connections that
// still have unfinished work after Limits.Grace, and it fences failed takeovers. If fencing is
// impossible, Prepare fails with [UnfencedError], and no vbucket states may be set on this node
// until a later Prepare succeeds.
//
// The first Prepare also closes connections left by an earlier manager, and fails if it can't. An
// epoch lower than the highest one requested so far is refused with [StaleEpoch].
func (m *Manager) Prepare(ctx context.Context, epoch uint64) error {
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) {
		p.checkAddresses()
		p.machine.prepare(id, epoch, now)
	})
}

// Apply changes the desired streams of the vbuckets in changes, which maps each vbucket to its
// producer, or to "" to close the stream. Apply returns when all these streams are live or closed.
// Failures are reported in an [ApplyError]; a vbucket that failed keeps its previous desired
// producer. owner names the operation, such as a move, that is working on these vbuckets; "" means
// none. If a stream with an owner is lost, the manager reports the loss and does not restore the
// stream.
func (m *Manager) Apply(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opAdd)
}

func (m *Manager) apply(ctx context.Context, epoch uint64, owner string, changes map[uint16]string, add opKind) error {
	changes = maps.Clone(changes)
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) {
		p.machine.apply(id, epoch, owner, changes, add, now)
	})
}

// Resume is [Manager.Apply] for copies that must not lose data. If the producer wants a copy rolled
// back, its stream is not opened and the vbucket fails with [RollbackRefused].
func (m *Manager) Resume(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opResume)
}

// RollBack is [Manager.Resume] for vbuckets that failed with [RollbackRefused], once the caller has
// compared their copies. It allows the rollback, but only on the connection that refused it. If
// that connection was lost in the meantime, the producer may have lost more data, and the vbucket
// fails with [RollbackRefused] again.
func (m *Manager) RollBack(ctx context.Context, epoch uint64, owner string, changes map[uint16]string) error {
	return m.apply(ctx, epoch, owner, changes, opRollBack)
}

// Want sets the desired producer of each vbucket in wanted, and returns at once. The manager opens
// the streams in the background. Quarantined vbuckets (Status.KeptApart) come last, one at a time.
// Vbuckets that already have a stream or an operation in progress stay as they are.
func (m *Manager) Want(ctx context.Context, epoch uint64, wanted map[uint16]string) error {
	return m.want(ctx, epoch, wanted, true)
}

func (m *Manager) want(ctx context.Context, epoch uint64, wanted map[uint16]string, rollBack bool) error {
	wanted = maps.Clone(wanted)
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) { p.machine.want(id, epoch, wanted, rollBack, now) })
}

// ResumeLater is [Manager.Want] for copies that must not lose data. If the producer wants a copy
// rolled back, the copy's stream stays closed, Status.Held lists the vbucket, and [StreamHeld] is
// published.
func (m *Manager) ResumeLater(ctx context.Context, epoch uint64, wanted map[uint16]string) error {
	return m.want(ctx, epoch, wanted, false)
}

// Retain closes every stream that is not in wanted, and removes those streams from the desired
// streams. It never opens a stream. A vbucket with an operation in progress is treated as not
// wanted, so that the operation cannot open a stream unexpectedly; see [Manager.Want].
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

// Release tells the manager that owner has finished. From then on, the manager restores the streams
// of that owner's vbuckets after a crash.
func (m *Manager) Release(ctx context.Context, epoch uint64, owner string) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.release(id, epoch, owner) })
}

// Fence closes the connection that carries vb from producer and reopens the consumer's end under
// the same name. Once it returns nil, the engine has ended every stream of the old connection, and
// the vbucket's state can be read and set again.
func (m *Manager) Fence(ctx context.Context, vb uint16, producer string) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.fence(id, vb, producer) })
}

// Expel closes the DCP connections from this node's engine to the given consumers, without
// contacting the consumers. Once it returns nil, no takeover by those consumers can change the
// state of a vbucket on this node. A vbucket that is in the dead state by then has been handed
// over: the consumer is active, or becomes active when the last message reaches it. Ordinary
// replications may reconnect at any time, which is harmless.
func (m *Manager) Expel(ctx context.Context, consumers []string) error {
	ctx, cancel := context.WithTimeout(ctx, ExpelTime)
	defer cancel()
	return engines{opts: m.opts}.expel(ctx, consumers)
}

// Disconnect ends every replication of the bucket into this node's engine, including those left by
// another process. Use it only while this manager's own replications are stopped, because running
// ones would reconnect.
func (m *Manager) Disconnect(ctx context.Context) error {
	_, err := engines{opts: m.opts, log: m.opts.Log}.nukeAll(ctx, nil)
	return err
}

// Refresh picks up changed settings from [Options].Endpoints: certificates, credentials, features.
// It returns at once. The replications then reconnect one at a time, each as soon as none of its
// vbuckets has an operation in progress. Until a replication has reconnected, its
// ReplicationStatus.Outdated is true.
func (m *Manager) Refresh(ctx context.Context) error {
	return m.request(ctx, func(p *managerProcess, id callID, _ time.Time) { p.machine.refresh(id) })
}

// Shut stops the replications gracefully: it closes the streams of every replication at the
// consumer, then ends the replications. The timeout for each replication is Limits.Close. Later
// calls fail with [ErrShut].
func (m *Manager) Shut(ctx context.Context) error {
	return m.request(ctx, func(p *managerProcess, id callID, now time.Time) { p.machine.shut(id, now) })
}

// Suspend tells the manager that all its callers are gone, for example because the connection to a
// remote manager broke. Requests that have not reached a node yet fail with [ErrSuspended], because
// they may be outdated by the time they would arrive. New requests fail too, until
// [Manager.Continue] or the next [Manager.Prepare]. Work in progress is finished, and lost streams
// are restored. Suspend never blocks.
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

// Flight returns the last control events of a replication's current connections, oldest first. The
// events that led up to a crash are in the [CrashError]. It fails with [ErrNoReplication] if the
// replication isn't running.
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

// Seal returns, for each vbucket, the highest seqno up to which this node may have acknowledged
// durable writes to the active. Vbuckets for which that is unknown are left out. After Seal, no
// further acknowledgements reach the active, so the caller should stop the replications. Seal never
// blocks.
func (m *Manager) Seal() map[uint16]uint64 { return m.traffic.confirmed.Seal() }
