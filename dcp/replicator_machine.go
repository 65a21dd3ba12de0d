package dcp

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// replicatorMachine takes the calls of one replication and watches its two connections. It is pure.
// Calls wait until the sockets are connected to each other, up to a deadline. When a connection
// crashes, every call that it was given fails at once with the crash's reason.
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
	// silent is set, with the reason, while one of the nodes is unresponsive. Calls then fail
	// instead of waiting for a connection.
	silent error
	calls  map[callID]*replicatorCall
	fences []fence
	shut   bool
	out    []RawEffect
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

// fence is a call that waits until the consumer connection is opened by a newer incarnation than
// the one in its after field.
type fence struct {
	id    callID
	after uint64
}

func newReplicatorMachine(replication Replication, limits Limits) *replicatorMachine {
	return &replicatorMachine{replication: replication, limits: limits.withDefaults(), calls: map[callID]*replicatorCall{}}
}

func (m *replicatorMachine) take() []RawEffect {
	out := m.out
	m.out = nil
	return out
}

func (m *replicatorMachine) emit(e RawEffect) { m.out = append(m.out, e) }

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
		m.emit(RawPublish{Event: ConsumerStarted{Link: m.replication, Incarnation: m.incarnation, At: now}})
	}
}

// handleConnectFailed remembers why a connection is not open yet.
func (m *replicatorMachine) handleConnectFailed(err error) { m.refused = err }

// errNotAdmitted answers a fence that the replication can't carry out, because it doesn't connect
// to a consumer that admits no clients.
var errNotAdmitted = errors.New("the consumer doesn't admit clients")

// handleConsumerNotAdmitted fails the fences, because the admission may be waiting for them.
func (m *replicatorMachine) handleConsumerNotAdmitted() {
	for _, f := range m.fences {
		m.emit(RawReply{Call: f.id, Err: errNotAdmitted})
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
	m.emit(RawJoin{})
	m.emit(RawPublish{Event: ReplicationUp{Link: m.replication, Incarnation: m.incarnation, At: now}})
	for _, call := range m.sortedCalls() {
		m.forward(call)
	}
}

func (m *replicatorMachine) answerFences() {
	m.fences = slices.DeleteFunc(m.fences, func(f fence) bool {
		if m.incarnation <= f.after {
			return false
		}
		m.emit(RawReply{Call: f.id})
		return true
	})
}

func (m *replicatorMachine) forward(call *replicatorCall) {
	if call.forwarded {
		return
	}
	call.forwarded = true
	m.emit(RawForward{Call: call.id, Changes: call.changes})
}

// request accepts a call.
func (m *replicatorMachine) request(id callID, changes []streamChange, now time.Time) {
	if m.shut {
		m.emit(RawReply{Call: id, Err: m.replication.wrap(ErrShut)})
		return
	}
	if !m.joined && m.silent != nil {
		m.emit(RawReply{Call: id, Err: m.replication.wrap(&NotConnectedError{Err: m.silent})})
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
	m.emit(RawReply{Call: id, Errs: errs, Incarnation: m.incarnation})
}

// handleCallFailure handles a forwarded call that will get no answer. If the connection is still
// alive, it is closed, because the state of its streams is unknown.
func (m *replicatorMachine) handleCallFailure(id callID, err error) {
	if _, ok := m.calls[id]; !ok {
		return
	}
	delete(m.calls, id)
	m.emit(RawReply{Call: id, Err: m.replication.wrap(err), Incarnation: m.incarnation})
	m.emit(RawCloseConsumer{Reason: &CrashError{Role: RoleConsumer, Err: err}})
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
			m.emit(RawReply{Call: call.id, Err: m.replication.wrap(reason), Incarnation: m.incarnation})
		}
	}
	switch {
	case wanted:
		return
	case errors.Is(reason, ErrFenced):
		m.emit(RawPublish{Event: ReplicationFenced{Link: m.replication, Incarnation: m.incarnation, At: now}})
		return
	}
	m.emit(RawPublish{Event: ReplicationCrashed{
		Link: m.replication, Incarnation: m.incarnation, Reason: m.replication.wrap(reason), VBs: NamedVBuckets(reason), At: now,
	}})
}

// cancelWaiting fails the calls that no connection has seen.
func (m *replicatorMachine) cancelWaiting(err error) {
	for _, call := range m.sortedCalls() {
		if !call.forwarded {
			delete(m.calls, call.id)
			m.emit(RawReply{Call: call.id, Err: m.replication.wrap(err)})
		}
	}
}

// fence closes the consumer connection if it is open. The call is answered when the connection has
// been reopened, because by then the engine has ended every stream of the old connection.
func (m *replicatorMachine) fence(id callID) {
	after := m.incarnation
	if !m.consumer.open {
		// The connection isn't open, so the next OPEN serves as the fence, even if it belongs to
		// the current incarnation.
		after -= min(after, 1)
	}
	m.fenceAfter(id, after)
}

// fenceAfter fences the streams of the given incarnation. The call is answered once any later
// incarnation has been opened.
func (m *replicatorMachine) fenceAfter(id callID, incarnation uint64) {
	if len(m.fences) >= m.limits.Calls {
		m.emit(RawReply{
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
		m.emit(RawCloseConsumer{Reason: ErrFenced})
	}
}

// beginShut refuses later calls and fails those that wait.
func (m *replicatorMachine) beginShut() {
	m.shut = true
	m.cancelWaiting(ErrShut)
}

// disconnect closes the connections if they are up, and fails all calls.
func (m *replicatorMachine) disconnect(reason *CrashError) {
	m.silent = reason.Err
	m.cancelWaiting(&NotConnectedError{Err: reason.Err})
	if m.joined {
		m.emit(RawCloseConsumer{Reason: reason})
	}
}

// isOpening reports whether the connections are expected to be up in a moment.
func (m *replicatorMachine) isOpening() bool { return !m.joined && m.refused == nil && m.silent == nil }

// isWaiting reports whether a call waits for the sockets, so that ticks are needed.
func (m *replicatorMachine) isWaiting() bool {
	for _, call := range m.calls {
		if !call.forwarded {
			return true
		}
	}
	return false
}

// tick fails the calls whose connection did not come up in time.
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
		m.emit(RawReply{Call: call.id, Err: m.replication.wrap(err)})
	}
}

func (m *replicatorMachine) sortedCalls() []*replicatorCall {
	return slices.SortedFunc(maps.Values(m.calls), func(a, b *replicatorCall) int { return cmp.Compare(a.id, b.id) })
}
