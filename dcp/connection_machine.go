package dcp

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// consumerMachine is the protocol of one replication connection: which frames it sends, what the
// answers mean, and when the two engines are so far out of step that the connection must crash. It
// is pure: events go in with the time at which they happened, effects come out, and the process
// around it (connection.go) carries them out.
//
// It keeps a state for each vbucket, so vbuckets never wait for each other:
//
//	none ─add→ adding ─answer→ live ─close→ closing ─both answers→ none,
//	none ─takeover→ takeover ─add answer, active acknowledged→ none
type consumerMachine struct {
	limits  Limits
	phase   connPhase
	vbs     map[uint16]*vbucket
	calls   map[callID]*streamCall
	opaques opaqueTable[sentRequest]
	// byStream maps a stream's opaque to its add or takeover. It is used to match the answers to
	// STREAM_REQ and SET_VBUCKET_STATE, which contain no vbucket number.
	byStream map[mcbp.Opaque]*streamOp
	// pending holds the operations that wait for an answer. Each has a deadline.
	pending map[*streamOp]struct{}
	// waitingForOpaque holds the operations that could not be sent because no opaque
	// was free, in order.
	waitingForOpaque []*streamOp
	shutBy           []callID
	counts           machineCounts
	// watchStale means that the set of watched vbuckets has changed.
	watchStale bool
	// changed is called for each state change of a vbucket, if set.
	changed func(vb uint16, from, to streamState)
	// ended, if set, is called for every STREAM_END, even a malformed one. Its second argument says
	// which of the vbucket's streams the frame refers to; see [vbucket.endOf].
	ended func(f mcbp.Frame, of string)
	out   []replicationEffect
}

// connPhase is the state of the connection as a whole.
type connPhase uint8

const (
	// phaseConnecting: the sockets are not both connected yet. Calls are accepted and wait.
	phaseConnecting connPhase = iota
	phaseOpen
	// phaseShutting: a planned stop is closing the streams at the consumer and waits
	// for the answers.
	phaseShutting
	phaseShut
	phaseCrashed
)

var connPhaseNames = [...]string{"connecting", "open", "shutting", "shut", "crashed"}

func (p connPhase) String() string { return connPhaseNames[p] }

// streamState is the state of one vbucket on this connection.
type streamState uint8

const (
	streamNone streamState = iota
	streamAdding
	streamLive
	streamClosing
	streamTakeover
)

var streamStateNames = [...]string{"none", "adding", "live", "closing", "takeover"}

func (s streamState) String() string { return streamStateNames[s] }

// vbucket is the machine's view of one vbucket.
type vbucket struct {
	vb    uint16
	state streamState
	// op is the operation in progress; queue holds the ones after it.
	op    *streamOp
	queue []*streamOp
	// opaque is the opaque of the current stream, or of the stream being added. It is known once
	// the stream's STREAM_REQ has been seen.
	opaque mcbp.Opaque
	known  bool
	// refused means that this connection has refused a rollback, and has not opened the
	// stream since.
	refused bool
	// previous holds the opaques of earlier streams, newest last.
	previous []mcbp.Opaque
	// setupCall is the call that opened the live stream, until that call is answered.
	setupCall *streamCall
	// dependentCalls are the unanswered calls that need this stream to be live: the one that opened
	// it, and those that found it open. If the stream ends before they are answered, they fail.
	dependentCalls []*streamCall
}

// maxPreviousOpaques is how many opaques of closed streams each vbucket remembers, in order to
// recognise their late STREAM_ENDs. We assume that a STREAM_END never lags further behind than this
// many streams.
const maxPreviousOpaques = 16

// machineCounts counts unexpected but harmless events.
type machineCounts struct {
	StaleEnds, LateAnswers, UnknownEnds uint64
}

// sentRequest describes the request that was sent with one of our opaques.
type sentRequest struct {
	op     *streamOp
	opcode mcbp.Opcode
	role   string
}

// callID identifies a call.
type callID uint64

// streamCall is a set of vbucket operations. It is answered once, when all of them are done.
type streamCall struct {
	id   callID
	open int
	errs map[uint16]error
	// added lists the vbuckets whose streams this call opened or found already open. If one of
	// those streams ends before the call is answered, the call fails for that vbucket.
	added []*vbucket
}

// streamChange is one operation of a call.
type streamChange struct {
	VB   uint16
	Kind opKind
}

// opKind is what an operation does.
type opKind uint8

const (
	opAdd opKind = iota
	opClose
	opTakeover
	// opResume adds a stream, but doesn't let the consumer's copy roll back. If the producer asks
	// for a rollback, the operation fails with [RollbackRefused] and the copy keeps its data. It is
	// queued as an opAdd with the keep field set.
	opResume
	// opResumeTakeover is an opTakeover that, like opResume, doesn't let the consumer's copy roll
	// back.
	opResumeTakeover
	// opRollBack retries a stream that failed with [RollbackRefused], after the caller has compared
	// the copies and accepted the rollback. The rollback is only allowed on the connection that
	// refused it. On a newer connection this acts like opResume, because the producer may have lost
	// more data in the meantime.
	opRollBack
)

// streamOp is one operation on one vbucket.
type streamOp struct {
	kind opKind
	vb   *vbucket
	call *streamCall
	// settled means that the operation's result has been reported to its call. That can happen
	// before the operation is over, for example when it has failed but still awaits an engine's
	// reply.
	settled bool

	// The following fields are used by adds and takeovers.
	addOpaque   mcbp.Opaque
	stream      mcbp.Opaque // of the last STREAM_REQ, and the key in byStream
	addAnswered bool
	accepted    bool
	denied      bool
	rolledBack  bool
	rollbacks   int
	// keep means that the consumer's copy must not be rolled back. If the producer asks for a
	// rollback anyway, refused holds the error with which the operation will fail.
	keep      bool
	refused   *RollbackRefused
	requested mcbp.VBucketState
	active    bool

	// The following fields are used by closes.
	consumerOpaque, producerOpaque mcbp.Opaque
	consumerDone, producerDone     bool
	closeErr                       *StreamStatusError
	closed                         bool

	began, moved time.Time
	progress     uint64
}

func newConsumerMachine(limits Limits) *consumerMachine {
	return &consumerMachine{
		limits:   limits.withDefaults(),
		vbs:      map[uint16]*vbucket{},
		calls:    map[callID]*streamCall{},
		opaques:  newOpaqueTable[sentRequest](),
		byStream: map[mcbp.Opaque]*streamOp{},
		pending:  map[*streamOp]struct{}{},
	}
}

// takeEffects returns the actions that the connection process must now carry out, such as sending a
// frame or answering a call, and clears the list.
func (m *consumerMachine) takeEffects() []replicationEffect {
	if m.watchStale && m.phase != phaseCrashed {
		m.emit(watchEffect{VBs: m.watchedVBuckets()})
	}
	m.watchStale = false
	out := m.out
	m.out = nil
	return out
}

func (m *consumerMachine) emit(e replicationEffect) { m.out = append(m.out, e) }

// crash ends the connection with reason, which is the only way to recover when the engines are out
// of step. No further events are processed.
func (m *consumerMachine) crash(reason error) {
	if m.phase == phaseCrashed {
		return
	}
	m.phase = phaseCrashed
	m.emit(crashEffect{Reason: reason})
}

// handleOpened is called once the sockets are connected to each other. It starts the calls that
// have been waiting.
func (m *consumerMachine) handleOpened(now time.Time) {
	if m.phase != phaseConnecting {
		return
	}
	m.phase = phaseOpen
	for _, v := range m.sortedVBuckets() {
		m.startNext(v, now)
	}
}

// request accepts a call. It is answered exactly once, unless the connection crashes. Operations on
// one vbucket run in the order of the requests; different vbuckets don't wait for each other.
func (m *consumerMachine) request(id callID, changes []streamChange, now time.Time) {
	if m.phase == phaseShutting || m.phase == phaseShut {
		m.refuse(id, changes, ErrShut)
		return
	}
	call := &streamCall{id: id, open: len(changes)}
	m.calls[id] = call
	for _, change := range changes {
		v := m.vbucket(change.VB)
		op := &streamOp{kind: change.Kind, vb: v, call: call}
		switch op.kind {
		case opResume:
			op.kind, op.keep = opAdd, true
		case opRollBack:
			op.kind, op.keep = opAdd, !v.refused
		case opResumeTakeover:
			op.kind, op.keep = opTakeover, true
		case opAdd, opClose, opTakeover:
		}
		v.queue = append(v.queue, op)
	}
	if m.phase == phaseOpen {
		for _, change := range changes {
			m.startNext(m.vbucket(change.VB), now)
		}
	}
	if len(changes) == 0 {
		m.answer(call)
	}
}

func (m *consumerMachine) refuse(id callID, changes []streamChange, err error) {
	errs := map[uint16]error{}
	for _, change := range changes {
		errs[change.VB] = err
	}
	m.emit(answerEffect{Call: id, Errs: errs})
}

// startNext begins a vbucket's next operation. Operations with nothing to do finish at once.
func (m *consumerMachine) startNext(v *vbucket, now time.Time) {
	for v.op == nil && len(v.queue) > 0 && m.phase == phaseOpen {
		op := v.queue[0]
		v.queue = slices.Delete(v.queue, 0, 1)
		v.op = op
		op.began, op.moved = now, now
		switch {
		case op.kind == opClose && v.state == streamNone:
			m.finish(op, nil)
		case op.kind == opAdd && v.state == streamLive:
			v.addDependent(op)
			m.finish(op, nil)
		case op.kind == opTakeover && v.state != streamNone:
			m.finish(op, ErrStreamOpen)
		case op.kind == opTakeover && op.call.errs[v.vb] != nil:
			// The preceding close failed, so the operation fails with that error.
			m.finish(op, op.call.errs[v.vb])
		default:
			m.send(op, now)
		}
	}
}

// send sends the request of an operation, or queues it if no opaque is free.
func (m *consumerMachine) send(op *streamOp, now time.Time) {
	switch op.kind {
	case opAdd, opTakeover:
		opaque, ok := m.opaques.issue(sentRequest{op: op, opcode: mcbp.OpDCPAddStream, role: RoleConsumer}, now)
		if !ok {
			m.waitingForOpaque = append(m.waitingForOpaque, op)
			return
		}
		op.addOpaque = opaque
		state, flags := streamAdding, uint32(0)
		if op.kind == opTakeover {
			state, flags = streamTakeover, mcbp.StreamFlagTakeover
		}
		op.vb.forget()
		m.watchStale = true
		m.setState(op.vb, state)
		m.emit(injectEffect{To: relay.Consumer, Frame: mcbp.AddStream{VBucket: op.vb.vb, Opaque: opaque, Flags: flags}.Append(nil)})
	case opClose:
		if !m.opaques.hasRoom(2, now) {
			m.waitingForOpaque = append(m.waitingForOpaque, op)
			return
		}
		consumer, _ := m.opaques.issue(sentRequest{op: op, opcode: mcbp.OpDCPCloseStream, role: RoleConsumer}, now)
		producer, _ := m.opaques.issue(sentRequest{op: op, opcode: mcbp.OpDCPCloseStream, role: RoleProducer}, now)
		op.consumerOpaque, op.producerOpaque = consumer, producer
		m.setState(op.vb, streamClosing)
		m.emit(injectEffect{To: relay.Consumer, Frame: closeStreamFrame(op.vb.vb, consumer)})
		m.emit(injectEffect{To: relay.Producer, Frame: closeStreamFrame(op.vb.vb, producer)})
	}
	m.pending[op] = struct{}{}
}

// sendWaiting retries the operations that had to wait for an opaque.
func (m *consumerMachine) sendWaiting(now time.Time) {
	if len(m.waitingForOpaque) == 0 || m.phase != phaseOpen {
		return
	}
	waiting := m.waitingForOpaque
	m.waitingForOpaque = nil
	for _, op := range waiting {
		m.send(op, now)
	}
}

func closeStreamFrame(vb uint16, opaque mcbp.Opaque) mcbp.Frame {
	return mcbp.CloseStream{VBucket: vb, Opaque: opaque}.Append(nil)
}

// handleFrame decides what to do with a frame that the relay asks about. Frames of one socket must
// come in the order in which they were read. After a crash or a planned stop, everything is
// dropped.
func (m *consumerMachine) handleFrame(from relay.Side, f mcbp.Frame, now time.Time) relay.Verdict {
	if m.phase == phaseCrashed || m.phase == phaseShut {
		return relay.Drop
	}
	verdict := relay.Pass
	switch {
	case f.Opcode() == mcbp.OpDCPAddStream && f.IsResponse() && from == relay.Consumer:
		m.addAnswer(f, now)
		verdict = relay.Drop
	case f.Opcode() == mcbp.OpDCPCloseStream && f.IsResponse():
		m.closeAnswer(from, f, now)
		verdict = relay.Drop
	case f.Opcode() == mcbp.OpDCPStreamReq && !f.IsResponse() && from == relay.Consumer:
		m.streamRequest(f, now)
	case f.Opcode() == mcbp.OpDCPStreamReq && f.IsResponse() && from == relay.Producer:
		verdict = m.streamRequestAnswer(f, now)
	case f.Opcode() == mcbp.OpDCPStreamEnd && !f.IsResponse() && from == relay.Producer:
		m.streamEnd(f, now)
	case f.Opcode() == mcbp.OpDCPControl && from == relay.Consumer:
		verdict = m.handleControl(f)
	case f.Opcode() == mcbp.OpDCPSetVBucketState && !f.IsResponse() && from == relay.Producer:
		m.stateRequest(f, now)
	case f.Opcode() == mcbp.OpDCPSetVBucketState && f.IsResponse() && from == relay.Consumer:
		m.stateAnswer(f, now)
	}
	m.sendWaiting(now)
	if m.phase == phaseCrashed {
		return relay.Drop
	}
	return verdict
}

// handleControl limits the producer's NOOPs to one a second. Since version 7.6, consumers ask for
// ten a second, which would be most of the load on a manager with many idle replications.
func (m *consumerMachine) handleControl(f mcbp.Frame) relay.Verdict {
	c, err := mcbp.ParseControl(f)
	if err != nil || c.Key != "set_noop_interval" {
		return relay.Pass
	}
	if seconds, err := strconv.ParseFloat(c.Value, 64); err != nil || seconds >= 1 {
		return relay.Pass
	}
	c.Value = "1"
	m.emit(injectEffect{To: relay.Producer, Frame: c.Append(nil)})
	return relay.Drop
}

// streamEnd handles a STREAM_END. It uses the opaque to tell which of the vbucket's streams has
// ended, because the STREAM_END of a closed stream can arrive after a new stream has been
// requested.
func (m *consumerMachine) streamEnd(f mcbp.Frame, now time.Time) {
	v, of := m.vbs[f.VBucket()], endUnknown
	if v != nil {
		of = v.endOf(f.Opaque())
	}
	if m.ended != nil {
		m.ended(f, of)
	}
	end, err := mcbp.ParseStreamEnd(f)
	switch {
	case err != nil:
		m.crash(malformedError(RoleProducer, f, err))
	case of == endStale:
		m.counts.StaleEnds++
		if v.opaque == f.Opaque() {
			v.forget()
		}
	case of != endUnknown:
		m.ownEnd(v, f.Opaque(), end.Reason, now)
	case v != nil && v.isBeingAdded():
		m.crash(&UnexpectedStreamEnd{VB: v.vb, AddOpaque: v.op.addOpaque, StreamOpaque: f.Opaque(), Reason: end.Reason})
	default:
		m.counts.UnknownEnds++
	}
}

const (
	endStale   = "stale"
	endUnknown = "unknown"
)

// endOf describes which of the vbucket's streams has this opaque from a STREAM_END: the current
// stream (described by its state), an earlier stream, or an unknown one.
func (v *vbucket) endOf(opaque mcbp.Opaque) string {
	own := v.known && v.opaque == opaque
	switch {
	case own && v.state != streamNone:
		return v.state.String()
	case own || slices.Contains(v.previous, opaque):
		return endStale
	}
	return endUnknown
}

// isBeingAdded reports whether the vbucket has an unanswered ADD_STREAM.
func (v *vbucket) isBeingAdded() bool {
	return (v.state == streamAdding || v.state == streamTakeover) && v.op != nil && !v.op.addAnswered && !v.op.active
}

// ownEnd handles the producer's STREAM_END for the vbucket's current stream, as opposed to an
// earlier stream.
func (m *consumerMachine) ownEnd(v *vbucket, opaque mcbp.Opaque, reason mcbp.EndReason, now time.Time) {
	switch v.state {
	case streamAdding:
		// The ADD_STREAM is still unanswered, so the consumer may or may not consider the stream
		// open. The only way to recover is to reconnect.
		m.crash(&UnexpectedStreamEnd{VB: v.vb, AddOpaque: v.op.addOpaque, StreamOpaque: opaque, Reason: reason})
	case streamLive:
		v.failDependents(nil, reason)
		if v.setupCall == nil {
			m.emit(streamEndedEffect{VB: v.vb, Opaque: opaque, Reason: reason})
		}
		m.setState(v, streamNone)
	case streamClosing:
		// The stream is gone, but the vbucket stays busy until both engines have answered our
		// CLOSE_STREAMs.
		v.op.closed = true
		v.forget()
	case streamTakeover:
		m.takeoverEnd(v, opaque, reason, now)
	case streamNone: // endOf calls it stale
	}
}

func (m *consumerMachine) takeoverEnd(v *vbucket, opaque mcbp.Opaque, reason mcbp.EndReason, now time.Time) {
	op := v.op
	switch {
	case op.active:
		// The consumer is already active, so the takeover has succeeded and its stream is expected
		// to end. If the consumer hasn't answered the ADD_STREAM yet, the operation completes when
		// it does.
		v.forget()
	case !op.addAnswered:
		m.crash(&UnexpectedStreamEnd{VB: v.vb, AddOpaque: op.addOpaque, StreamOpaque: opaque, Reason: reason})
	default:
		m.setState(v, streamNone)
		m.proceed(op, &StreamEndedError{VB: v.vb, Reason: reason}, now)
	}
}

// findOperation returns the operation that an engine's reply belongs to, or nil if the request is
// not outstanding.
//
// A reply to a request that we never sent is a protocol error, so findOperation crashes the
// connection, unless the connection is shutting down anyway.
func (m *consumerMachine) findOperation(from relay.Side, f mcbp.Frame) *streamOp {
	request, fate := m.opaques.lookup(f.Opaque())
	if fate == opaqueOutstanding && (request.opcode != f.Opcode() || request.role != roleOf(from)) {
		fate = opaqueNeverIssued // the opaque was not issued to this node, or not with this opcode
	}
	switch fate {
	case opaqueOutstanding:
		return request.op
	case opaqueRetired:
		m.counts.LateAnswers++
	case opaqueNeverIssued:
		if m.phase == phaseShutting {
			m.counts.LateAnswers++
			break
		}
		m.crash(&UnknownOpaque{Opcode: f.Opcode(), Opaque: f.Opaque(), Role: roleOf(from), VBs: m.pendingAdds()})
	}
	return nil
}

// addAnswer handles the consumer's answer to an ADD_STREAM. Its extras are ignored: they repeat the
// stream opaque in a different byte order.
func (m *consumerMachine) addAnswer(f mcbp.Frame, now time.Time) {
	if _, err := mcbp.ParseAddStreamAnswer(f); err != nil {
		m.crash(malformedError(RoleConsumer, f, err))
		return
	}
	op := m.findOperation(relay.Consumer, f)
	if op == nil {
		return
	}
	m.opaques.retire(op.addOpaque, now)
	op.addAnswered, op.moved = true, now
	if f.Status() != mcbp.StatusSuccess {
		err := &StreamStatusError{
			Op: mcbp.OpDCPAddStream, VB: op.vb.vb, Role: RoleConsumer, Status: f.Status(), Privilege: mcbp.MissingPrivilege(f),
		}
		if op.denied && f.Status() == mcbp.StatusNoAccess {
			// The producer denied the STREAM_REQ, and the consumer is passing that on. A STREAM_REQ
			// needs only one privilege, so we know which one is missing.
			err.Role, err.Privilege = RoleProducer, privilegeToStream
		}
		m.setState(op.vb, streamNone)
		if op.refused != nil {
			m.proceed(op, op.refused, now)
			return
		}
		m.proceed(op, err, now)
		return
	}
	if op.kind == opTakeover {
		m.advanceTakeover(op, now)
		return
	}
	m.setState(op.vb, streamLive)
	if !op.settled {
		op.vb.setupCall = op.call
		op.vb.addDependent(op)
	}
	m.proceed(op, nil, now)
}

// privilegeToStream is the privilege that a producer checks for a STREAM_REQ. The producer's
// refusal does not name the privilege.
const privilegeToStream = "DcpStream"

// closeAnswer handles either engine's answer to a CLOSE_STREAM. "No such stream" is a success: the
// producer may have ended the stream before our close arrived.
func (m *consumerMachine) closeAnswer(from relay.Side, f mcbp.Frame, now time.Time) {
	if _, err := mcbp.ParseStatusAnswer(f); err != nil {
		m.crash(malformedError(roleOf(from), f, err))
		return
	}
	op := m.findOperation(from, f)
	if op == nil {
		return
	}
	m.opaques.retire(f.Opaque(), now)
	if from == relay.Consumer {
		op.consumerDone = true
	} else {
		op.producerDone = true
	}
	op.moved = now
	switch f.Status() {
	case mcbp.StatusSuccess, mcbp.StatusKeyNotFound, mcbp.StatusStreamNotFound:
		op.closed = true
	default:
		if op.closeErr == nil {
			op.closeErr = &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: op.vb.vb, Role: roleOf(from), Status: f.Status()}
		}
	}
	m.advanceClose(op, now)
}

// advanceClose completes a close once both engines have answered.
func (m *consumerMachine) advanceClose(op *streamOp, now time.Time) {
	if !op.consumerDone || !op.producerDone {
		return
	}
	if op.closed {
		op.vb.failDependents(op.call, mcbp.EndClosed)
		m.setState(op.vb, streamNone)
	} else {
		m.setState(op.vb, streamLive)
	}
	if op.closeErr == nil {
		m.proceed(op, nil, now)
		return
	}
	op.closeErr.Gone = op.closed
	m.proceed(op, op.closeErr, now)
}

// streamRequest handles the consumer's STREAM_REQ on its way to the producer. The request reveals
// the stream's opaque. After a rollback, the consumer sends the request again.
func (m *consumerMachine) streamRequest(f mcbp.Frame, now time.Time) {
	v := m.vbucket(f.VBucket())
	if v.known && v.opaque != f.Opaque() {
		v.forget()
	}
	v.opaque, v.known = f.Opaque(), true
	if op := v.op; op != nil && op.kind != opClose {
		op.resetDeadline(now)
		m.unlist(op)
		op.stream = f.Opaque()
		m.byStream[op.stream] = op
	}
}

// streamRequestAnswer handles the producer's reply to a STREAM_REQ. If the reply asks for a
// rollback, it is normally forwarded, and the operation gets a longer timeout so that the consumer
// can roll back. If the consumer's copy must keep its data, the reply is replaced with an error
// instead, which makes the consumer fail the ADD_STREAM.
func (m *consumerMachine) streamRequestAnswer(f mcbp.Frame, now time.Time) relay.Verdict {
	op, ok := m.byStream[f.Opaque()]
	if !ok || op.vb.opaque != f.Opaque() || op.addAnswered {
		return relay.Pass
	}
	op.resetDeadline(now)
	switch f.Status() {
	case mcbp.StatusRollback:
		if op.keep {
			op.vb.refused = true
			op.refused = &RollbackRefused{VB: op.vb.vb}
			if answer, err := mcbp.ParseStreamRequestAnswer(f); err == nil {
				op.refused.Seqno = answer.Rollback
			}
			m.emit(injectEffect{To: relay.Consumer, Frame: mcbp.Response(f, mcbp.StatusTemporaryFailure).Frame()})
			return relay.Drop
		}
		op.rolledBack = true
		op.rollbacks++
	case mcbp.StatusNoAccess:
		op.denied = true
	case mcbp.StatusSuccess:
		op.vb.refused = false
		op.rolledBack = false
		op.accepted = true
		op.began = now
	}
	return relay.Pass
}

// maxRollbacks is how many rollbacks may extend the deadline for adding a stream. An engine needs
// at most one rollback for each entry of its failover log. If there are more, the engines are
// looping, and the operation is left to time out.
const maxRollbacks = 25

// resetDeadline restarts an add's deadline.
func (op *streamOp) resetDeadline(now time.Time) {
	if op.rollbacks <= maxRollbacks {
		op.moved = now
	}
}

// stateRequest handles the producer's SET_VBUCKET_STATE, which shows how far a takeover has come.
func (m *consumerMachine) stateRequest(f mcbp.Frame, now time.Time) {
	v, ok := m.vbs[f.VBucket()]
	if !ok || v.op == nil || v.op.kind != opTakeover || !v.known || v.opaque != f.Opaque() {
		return
	}
	request, err := mcbp.ParseSetVBucketState(f)
	if err != nil {
		m.crash(malformedError(RoleProducer, f, err))
		return
	}
	v.op.requested = request.State
	v.op.moved = now
}

// stateAnswer handles the consumer's reply to a SET_VBUCKET_STATE during a takeover. The reply
// doesn't say which state was set, so that is taken from the request, which stateRequest recorded.
func (m *consumerMachine) stateAnswer(f mcbp.Frame, now time.Time) {
	op, ok := m.byStream[f.Opaque()]
	if !ok || op.kind != opTakeover || !op.vb.known || op.vb.opaque != f.Opaque() || op.requested == mcbp.VBucketMissing {
		return
	}
	if _, err := mcbp.ParseStatusAnswer(f); err != nil {
		m.crash(malformedError(RoleConsumer, f, err))
		return
	}
	op.moved = now
	requested := op.requested
	op.requested = mcbp.VBucketMissing
	if f.Status() != mcbp.StatusSuccess {
		m.settle(op, &StreamStatusError{Op: mcbp.OpDCPSetVBucketState, VB: op.vb.vb, Role: RoleConsumer, Status: f.Status()})
	} else if requested == mcbp.VBucketActive {
		op.active = true
	}
	m.advanceTakeover(op, now)
}

// advanceTakeover completes a takeover once the consumer has both answered the ADD_STREAM and
// confirmed that its copy is active. These can happen in either order.
//
// Even a failed takeover must wait for the answer, because an ADD_STREAM can't be cancelled.
func (m *consumerMachine) advanceTakeover(op *streamOp, now time.Time) {
	if op.addAnswered && (op.settled || op.active) {
		m.setState(op.vb, streamNone)
		m.proceed(op, nil, now)
	}
}

// proceed finishes an operation and starts the vbucket's next one.
func (m *consumerMachine) proceed(op *streamOp, err error, now time.Time) {
	m.finish(op, err)
	m.startNext(op.vb, now)
	m.shutIfQuiet()
}

// finish ends an operation and reports its result to its call, unless that was done earlier. The
// vbucket is then free, and the caller must start its next queued operation.
func (m *consumerMachine) finish(op *streamOp, err error) {
	delete(m.pending, op)
	m.unlist(op)
	m.watchStale = m.watchStale || op.kind != opClose
	if op.vb.op == op {
		op.vb.op = nil
	}
	m.settle(op, err)
}

// unlist removes an operation from the byStream index, so that replies with its stream's opaque no
// longer find it.
func (m *consumerMachine) unlist(op *streamOp) {
	if m.byStream[op.stream] == op {
		delete(m.byStream, op.stream)
	}
}

// settle reports an operation's result to the call that requested it, and answers the call if this
// was its last missing result. It doesn't end the operation; finish does that.
func (m *consumerMachine) settle(op *streamOp, err error) {
	if op.settled {
		return
	}
	op.settled = true
	if err != nil {
		op.call.fail(op.vb.vb, err)
	}
	op.call.open--
	if op.call.open == 0 {
		m.answer(op.call)
	}
}

func (m *consumerMachine) answer(call *streamCall) {
	delete(m.calls, call.id)
	for _, v := range call.added {
		if v.setupCall == call {
			v.setupCall = nil
		}
		v.dependentCalls = slices.DeleteFunc(v.dependentCalls, func(c *streamCall) bool { return c == call })
	}
	m.emit(answerEffect{Call: call.id, Errs: call.errs})
}

func (c *streamCall) fail(vb uint16, err error) {
	if c.errs == nil {
		c.errs = map[uint16]error{}
	}
	if c.errs[vb] == nil {
		c.errs[vb] = err
	}
}

// addDependent records that the call which requested op relies on this vbucket's stream. If the
// stream ends while the call is still waiting for other vbuckets, the call fails for this one.
func (v *vbucket) addDependent(op *streamOp) {
	if !op.settled {
		v.dependentCalls = append(v.dependentCalls, op.call)
		op.call.added = append(op.call.added, v)
	}
}

// failDependents is called when the vbucket's stream has ended. A call can open many streams, and
// may still be waiting for the others. Each such call now fails for this vbucket, unless the call
// itself closed the stream.
func (v *vbucket) failDependents(closer *streamCall, reason mcbp.EndReason) {
	for _, call := range v.dependentCalls {
		if call != closer {
			call.fail(v.vb, &StreamEndedError{VB: v.vb, Reason: reason})
		}
	}
}

// shut begins a planned shutdown of the connection. It fails all unanswered calls, and closes the
// live streams at the consumer only. It waits for no reply from the producer, because a faulty
// producer may be the reason for the shutdown.
func (m *consumerMachine) shut(id callID, now time.Time) {
	switch m.phase {
	case phaseShut:
		m.emit(shutDoneEffect{Call: id})
		return
	case phaseShutting:
		m.shutBy = append(m.shutBy, id)
		return
	case phaseConnecting, phaseOpen, phaseCrashed:
	}
	m.shutBy = append(m.shutBy, id)
	// A stream can't be closed while it is being added or taken over. Only closing the sockets ends
	// such a stream, and that ends all the others too, so don't close them one by one.
	abandon := m.phase == phaseConnecting || len(m.pendingAdds()) > 0
	for _, v := range m.sortedVBuckets() {
		abandon = abandon || v.state == streamTakeover
	}
	m.failCalls(ErrShut)
	m.phase = phaseShutting
	if !abandon {
		for _, v := range m.sortedVBuckets() {
			if v.state == streamLive {
				m.closeAtConsumer(v, now)
			}
		}
		m.leaveProducer(now)
	} else {
		m.pending = map[*streamOp]struct{}{}
	}
	m.shutIfQuiet()
}

// closeAtConsumer closes a live stream at the consumer only.
func (m *consumerMachine) closeAtConsumer(v *vbucket, now time.Time) {
	op := &streamOp{kind: opClose, vb: v, call: &streamCall{}, settled: true, producerDone: true, began: now, moved: now}
	opaque, ok := m.opaques.issue(sentRequest{op: op, opcode: mcbp.OpDCPCloseStream, role: RoleConsumer}, now)
	if !ok {
		// No opaque is free, so skip the CLOSE_STREAM. The socket is about to close, which ends the
		// stream anyway.
		return
	}
	op.consumerOpaque = opaque
	v.op = op
	m.setState(v, streamClosing)
	m.pending[op] = struct{}{}
	m.emit(injectEffect{To: relay.Consumer, Frame: closeStreamFrame(v.vb, opaque)})
}

// leaveProducer stops waiting for the producer during a planned stop. Every CLOSE_STREAM that the
// producer has not answered yet is treated as answered.
func (m *consumerMachine) leaveProducer(now time.Time) {
	for _, v := range m.sortedVBuckets() {
		if v.state != streamClosing || v.op.producerDone {
			continue
		}
		m.opaques.retire(v.op.producerOpaque, now)
		v.op.producerDone = true
		m.advanceClose(v.op, now)
	}
}

// failCalls fails every unanswered call with err, and discards the operations that have not been
// sent yet. Operations that an engine has already received carry on, but nobody gets their results.
func (m *consumerMachine) failCalls(err error) {
	ids := slices.Sorted(maps.Keys(m.calls))
	for _, v := range m.vbs {
		for _, op := range v.queue {
			op.call.fail(v.vb, err)
			op.settled = true
		}
		v.queue = nil
		if v.op != nil && !v.op.settled {
			v.op.call.fail(v.vb, err)
			v.op.settled = true
		}
	}
	for _, op := range m.waitingForOpaque {
		op.vb.op = nil
	}
	m.waitingForOpaque = nil
	for _, id := range ids {
		m.answer(m.calls[id])
	}
}

func (m *consumerMachine) shutIfQuiet() {
	if m.phase != phaseShutting || len(m.pending) > 0 {
		return
	}
	m.phase = phaseShut
	for _, id := range m.shutBy {
		m.emit(shutDoneEffect{Call: id})
	}
	m.shutBy = nil
}

// isAwaitingAnswer reports whether any request is unanswered, in which case the machine needs ticks
// to check deadlines.
func (m *consumerMachine) isAwaitingAnswer() bool {
	return (len(m.pending) > 0 || len(m.waitingForOpaque) > 0) && m.phase != phaseCrashed
}

// sockets tells [consumerMachine.tick] about the traffic on the relay's sockets, so that it can
// distinguish a slow operation from a stuck one.
type sockets interface {
	// progress returns a counter that increases with the connection's CONTROL frames. While the
	// vbucket is being added or taken over, the frames of its stream count too.
	progress(vb uint16) uint64
	// hasUnwritten reports whether some of our requests have not been written to that side's socket
	// yet. The engine can't have answered those, so the time doesn't count towards a timeout.
	hasUnwritten(side relay.Side) bool
}

// tick checks for operations that have made no progress within their timeout. If it finds one, it
// crashes the connection: the two engines may now disagree about the stream, and only reconnecting
// resets them.
func (m *consumerMachine) tick(now time.Time, seen sockets) {
	if m.phase == phaseCrashed {
		return
	}
	var adds, closes, takeovers []*streamOp
	for op := range m.pending {
		if n := seen.progress(op.vb.vb); n != op.progress {
			op.progress, op.moved = n, now
		}
		if seen.hasUnwritten(relay.Consumer) || (op.kind == opClose && seen.hasUnwritten(relay.Producer)) {
			op.moved = now
		}
		if !m.hasExpired(op, now) {
			continue
		}
		switch {
		case op.kind == opClose:
			closes = append(closes, op)
		case !op.addAnswered:
			adds = append(adds, op)
		default:
			takeovers = append(takeovers, op)
		}
	}
	switch {
	case len(adds) > 0:
		m.crash(addTimeout(adds))
	case len(takeovers) > 0:
		m.crash(&TakeoverTimeout{VBs: vbsOf(takeovers)})
	case len(closes) > 0:
		m.crash(&CloseStreamTimeout{VBs: vbsOf(closes)})
	default:
		m.sendWaiting(now)
	}
}

// maxAddFactor limits how long the consumer may take to answer an ADD_STREAM after the producer has
// accepted the stream, as a multiple of Limits.Add. The ordinary timeout isn't enough, because
// every frame of the stream restarts it, so under constant writes it would never expire.
const maxAddFactor = 20

func (m *consumerMachine) hasExpired(op *streamOp, now time.Time) bool {
	limit := m.limits.Add
	switch {
	case op.kind == opClose:
		limit = m.limits.Close
	case op.rolledBack:
		limit = m.limits.AddAfterRollback
	case op.kind == opTakeover && op.addAnswered:
		limit = m.limits.Takeover
	}
	if now.Sub(op.moved) >= limit {
		return true
	}
	return op.accepted && !op.addAnswered && now.Sub(op.began) >= maxAddFactor*m.limits.Add
}

func addTimeout(ops []*streamOp) error {
	sortOps(ops)
	e := &AddStreamTimeout{VBs: vbsOf(ops)}
	for _, op := range ops {
		var stream *mcbp.Opaque
		if op.vb.known {
			opaque := op.vb.opaque
			stream = &opaque
		}
		e.AddOpaques = append(e.AddOpaques, op.addOpaque)
		e.StreamOpaques = append(e.StreamOpaques, stream)
	}
	return e
}

func vbsOf(ops []*streamOp) []uint16 {
	sortOps(ops)
	vbs := make([]uint16, len(ops))
	for i, op := range ops {
		vbs[i] = op.vb.vb
	}
	return vbs
}

func sortOps(ops []*streamOp) {
	slices.SortFunc(ops, func(a, b *streamOp) int { return int(a.vb.vb) - int(b.vb.vb) })
}

func (m *consumerMachine) vbucket(vb uint16) *vbucket {
	v, ok := m.vbs[vb]
	if !ok {
		v = &vbucket{vb: vb}
		m.vbs[vb] = v
	}
	return v
}

// setState changes a vbucket's state. When a stream is over, its opaque is remembered because its
// STREAM_END may still come.
func (m *consumerMachine) setState(v *vbucket, s streamState) {
	if m.changed != nil && v.state != s {
		m.changed(v.vb, v.state, s)
	}
	v.state = s
	if s != streamNone {
		return
	}
	v.setupCall, v.dependentCalls = nil, nil
	v.forget()
}

// forget moves the current stream's opaque to the list of previous ones. A late STREAM_END with
// that opaque is then recognised as stale, rather than as unknown.
func (v *vbucket) forget() {
	if !v.known {
		return
	}
	v.previous = append(v.previous, v.opaque)
	if len(v.previous) > maxPreviousOpaques {
		v.previous = slices.Delete(v.previous, 0, len(v.previous)-maxPreviousOpaques)
	}
	v.opaque, v.known = mcbp.Opaque{}, false
}

func (m *consumerMachine) sortedVBuckets() []*vbucket {
	return slices.SortedFunc(maps.Values(m.vbs), func(a, b *vbucket) int { return int(a.vb) - int(b.vb) })
}

// streams returns the vbuckets with a live stream, sorted.
func (m *consumerMachine) streams() []uint16 {
	var live []uint16
	for vb, v := range m.vbs {
		if v.state == streamLive {
			live = append(live, vb)
		}
	}
	slices.Sort(live)
	return live
}

// pendingAdds returns the vbuckets with an unanswered ADD_STREAM, sorted.
func (m *consumerMachine) pendingAdds() []uint16 {
	var vbs []uint16
	for op := range m.pending {
		if op.kind != opClose && !op.addAnswered {
			vbs = append(vbs, op.vb.vb)
		}
	}
	slices.Sort(vbs)
	return vbs
}

// watchedVBuckets returns, in sorted order, the vbuckets with an add or a takeover in progress. The
// relay counts their frames, so that the operation doesn't time out while data is flowing.
func (m *consumerMachine) watchedVBuckets() []uint16 {
	vbs := make([]uint16, 0, len(m.pending))
	for op := range m.pending {
		if op.kind != opClose {
			vbs = append(vbs, op.vb.vb)
		}
	}
	slices.Sort(vbs)
	return vbs
}

func roleOf(side relay.Side) string {
	if side == relay.Consumer {
		return RoleConsumer
	}
	return RoleProducer
}

// malformedError is the crash reason for a frame that could not be decoded.
func malformedError(role string, f mcbp.Frame, refusal error) error {
	e := &MalformedFrame{Role: role, Why: refusal.Error()}
	if layout, ok := errors.AsType[*mcbp.LayoutError](refusal); ok {
		e.Why = fmt.Sprintf("%v: %s", f.Opcode(), layout.Why)
	}
	copy(e.Header[:], f)
	return e
}
