package dcp

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// replicatorMachine is the pure state machine of a replicator. It tracks a replication's two
// connections, and forwards the manager's calls to the consumer connection.
//
// Until both connections are open, calls are queued, for at most Limits.Join. When a connection
// crashes, all calls that were forwarded fail at once with the crash's error.
type replicatorMachine struct {
	replication Replication
	limits      Limits
	incarnation uint64
	consumer    connection
	producer    connection
	joined      bool
	// crashed is the first exit reason since the connections were last started.
	crashed error
	// refused is why the last attempt to connect failed.
	refused error
	// silent is non-nil while one of the nodes is known to be unresponsive. New calls then fail
	// with this error, instead of waiting for the connections to open.
	silent error
	calls  map[callID]*replicatorCall
	fences []fence
	shut   bool
	out    []replicationEffect
}

// connection is one of the two connection processes.
type connection struct {
	pid  *actors.PID
	open bool
}

// replicatorCall is a call from the manager.
type replicatorCall struct {
	id        callID
	changes   []streamChange
	expires   time.Time
	forwarded bool
}

// fence is a pending request to reopen the consumer connection, which ends the old connection's
// streams. Connections are numbered, and the request completes once one with a higher number than
// the field after is open.
type fence struct {
	id    callID
	after uint64
}

func newReplicatorMachine(replication Replication, limits Limits) *replicatorMachine {
	return &replicatorMachine{replication: replication, limits: limits.withDefaults(), calls: map[callID]*replicatorCall{}}
}

func (m *replicatorMachine) take() []replicationEffect {
	out := m.out
	m.out = nil
	return out
}

func (m *replicatorMachine) emit(e replicationEffect) { m.out = append(m.out, e) }

func (m *replicatorMachine) side(role string) *connection {
	if role == RoleConsumer {
		return &m.consumer
	}
	return &m.producer
}

// handleStarted registers a new incarnation of a connection process.
func (m *replicatorMachine) handleStarted(role string, pid *actors.PID, now time.Time) {
	*m.side(role) = connection{pid: pid}
	m.joined = false
	if role == RoleConsumer {
		m.incarnation++
		m.crashed = nil
		m.emit(publishEffect{Event: ConsumerStarted{Link: m.replication, Incarnation: m.incarnation, At: now}})
	}
}

// handleConnectFailed records the error of a failed attempt to connect. Calls that time out while
// waiting for the connections report this error.
func (m *replicatorMachine) handleConnectFailed(err error) { m.refused = err }

// errNotAdmitted is the reply to a request to reopen the consumer connection while the consumer has
// client traffic disabled. With Options.RequireTraffic, the replication doesn't connect to such a
// node.
var errNotAdmitted = errors.New("the consumer doesn't admit clients")

// handleConsumerNotAdmitted is called when we can't connect because the consumer has client traffic
// disabled. It fails the pending fence requests, which are waiting for a new connection. Otherwise
// they could deadlock: a caller of [Manager.Fence] or [Manager.Prepare] might not enable traffic
// until that call returns.
func (m *replicatorMachine) handleConsumerNotAdmitted() {
	for _, f := range m.fences {
		m.emit(replyEffect{Call: f.id, Err: errNotAdmitted})
	}
	m.fences = nil
}

// handleOpened records that a connection has opened its socket for DCP. Once both connections have
// done so, the sockets are connected to each other and the waiting calls are forwarded.
func (m *replicatorMachine) handleOpened(role string, pid *actors.PID, now time.Time) {
	side := m.side(role)
	if side.pid != pid {
		return
	}
	side.open = true
	if role == RoleConsumer {
		m.answerFences()
	}
	if !m.consumer.open || !m.producer.open || m.joined {
		return
	}
	m.joined = true
	m.refused = nil
	m.silent = nil
	m.emit(joinEffect{})
	m.emit(publishEffect{Event: ReplicationUp{Link: m.replication, Incarnation: m.incarnation, At: now}})
	for _, call := range m.sortedCalls() {
		m.forward(call)
	}
}

func (m *replicatorMachine) answerFences() {
	m.fences = slices.DeleteFunc(m.fences, func(f fence) bool {
		if m.incarnation <= f.after {
			return false
		}
		m.emit(replyEffect{Call: f.id})
		return true
	})
}

func (m *replicatorMachine) forward(call *replicatorCall) {
	if call.forwarded {
		return
	}
	call.forwarded = true
	m.emit(forwardEffect{Call: call.id, Changes: call.changes})
}

// request accepts a call.
func (m *replicatorMachine) request(id callID, changes []streamChange, now time.Time) {
	if m.shut {
		m.emit(replyEffect{Call: id, Err: m.replication.wrap(ErrShut)})
		return
	}
	if !m.joined && m.silent != nil {
		m.emit(replyEffect{Call: id, Err: m.replication.wrap(&NotConnectedError{Err: m.silent})})
		return
	}
	call := &replicatorCall{id: id, changes: changes, expires: now.Add(m.limits.Join)}
	m.calls[id] = call
	if m.joined {
		m.forward(call)
	}
}

// handleAnswer handles the consumer connection's answer to a call.
func (m *replicatorMachine) handleAnswer(id callID, errs map[uint16]error) {
	if _, ok := m.calls[id]; !ok {
		return
	}
	delete(m.calls, id)
	for vb, err := range errs {
		errs[vb] = m.replication.wrap(err)
	}
	m.emit(replyEffect{Call: id, Errs: errs, Incarnation: m.incarnation})
}

// handleCallFailure fails a call to which the consumer connection will never reply, for example
// after a timeout. It also closes that connection, because the state of its streams is now unknown.
func (m *replicatorMachine) handleCallFailure(id callID, err error) {
	if _, ok := m.calls[id]; !ok {
		return
	}
	delete(m.calls, id)
	m.emit(replyEffect{Call: id, Err: m.replication.wrap(err), Incarnation: m.incarnation})
	m.emit(closeConsumerEffect{Reason: &CrashError{Role: RoleConsumer, Err: err}})
}

// handleDown handles the death of a connection process. The first abnormal reason is the true
// cause. The supervisor then shuts down the other connection, and that exit is ignored.
func (m *replicatorMachine) handleDown(role string, pid *actors.PID, reason error, now time.Time) {
	side := m.side(role)
	if side.pid != pid {
		return
	}
	*side = connection{}
	m.joined = false
	wanted := actors.IsNormal(reason)
	if wanted && (m.crashed != nil || m.consumer.pid != nil || m.producer.pid != nil) {
		return
	}
	if m.crashed != nil {
		return
	}
	m.crashed = reason
	for _, call := range m.sortedCalls() {
		if call.forwarded {
			delete(m.calls, call.id)
			m.emit(replyEffect{Call: call.id, Err: m.replication.wrap(reason), Incarnation: m.incarnation})
		}
	}
	switch {
	case wanted:
		return
	case errors.Is(reason, ErrFenced):
		m.emit(publishEffect{Event: ReplicationFenced{Link: m.replication, Incarnation: m.incarnation, At: now}})
		return
	}
	m.emit(publishEffect{Event: ReplicationCrashed{
		Link: m.replication, Incarnation: m.incarnation, Reason: m.replication.wrap(reason), VBs: NamedVBuckets(reason), At: now,
	}})
}

// cancelWaiting fails the calls that are queued until the connections are up. Calls that were
// already forwarded are not affected.
func (m *replicatorMachine) cancelWaiting(err error) {
	for _, call := range m.sortedCalls() {
		if !call.forwarded {
			delete(m.calls, call.id)
			m.emit(replyEffect{Call: call.id, Err: m.replication.wrap(err)})
		}
	}
}

// fence handles a request to end all streams of the consumer connection. It closes the connection
// if it is open, and replies when a new one has opened. By then the engine has ended the old
// connection's streams.
func (m *replicatorMachine) fence(id callID) {
	after := m.incarnation
	if !m.consumer.open {
		// A connection is being opened, and its OPEN will end the streams of all earlier ones. Wait
		// for this connection instead of forcing a new one.
		after -= min(after, 1)
	}
	m.fenceAfter(id, after)
}

// fenceAfter replies to a call once the engine has ended the streams of the consumer connection
// with the given number. That is the case as soon as any later connection has opened.
func (m *replicatorMachine) fenceAfter(id callID, incarnation uint64) {
	if len(m.fences) >= m.limits.Calls {
		m.emit(replyEffect{
			Call: id, Err: m.replication.wrap(&OverloadedError{What: "pending fences on the replication", Limit: m.limits.Calls}),
		})
		return
	}
	m.fences = append(m.fences, fence{id: id, after: incarnation})
	switch {
	case !m.consumer.open:
	case m.incarnation > incarnation:
		m.answerFences()
	default:
		m.emit(closeConsumerEffect{Reason: ErrFenced})
	}
}

// beginShut begins the shutdown. Calls that are queued for the connections fail with ErrShut, and
// so do later calls to change streams.
func (m *replicatorMachine) beginShut() {
	m.shut = true
	m.cancelWaiting(ErrShut)
}

// disconnect is called when the producer or the consumer is unresponsive. It fails the calls that
// are waiting for a connection. If the connections are up, it closes them, which fails the calls in
// progress too.
func (m *replicatorMachine) disconnect(reason *CrashError) {
	m.silent = reason.Err
	m.cancelWaiting(&NotConnectedError{Err: reason.Err})
	if m.joined {
		m.emit(closeConsumerEffect{Reason: reason})
	}
}

// isOpening reports whether the connections are still being opened and are likely to succeed: no
// attempt has failed, and neither node is known to be unresponsive.
func (m *replicatorMachine) isOpening() bool { return !m.joined && m.refused == nil && m.silent == nil }

// isWaiting reports whether any call is queued until the connections are up. Only such calls can
// time out, so the machine needs ticks only then.
func (m *replicatorMachine) isWaiting() bool {
	for _, call := range m.calls {
		if !call.forwarded {
			return true
		}
	}
	return false
}

// tick fails the calls that have waited for Limits.Join without the connections coming up.
func (m *replicatorMachine) tick(now time.Time) {
	for _, call := range m.sortedCalls() {
		if call.forwarded || now.Before(call.expires) {
			continue
		}
		delete(m.calls, call.id)
		err := &NotConnectedError{Err: ErrDeadline}
		if m.refused != nil {
			err.Err = m.refused
		}
		m.emit(replyEffect{Call: call.id, Err: m.replication.wrap(err)})
	}
}

func (m *replicatorMachine) sortedCalls() []*replicatorCall {
	return slices.SortedFunc(maps.Values(m.calls), func(a, b *replicatorCall) int { return cmp.Compare(a.id, b.id) })
}
