package dcp

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Errors to test for with errors.Is.
var (
	// ErrSuperseded is returned by calls to change streams that are still pending when
	// [Manager.Prepare] begins a newer epoch. A queued change to a vbucket also fails with it if a
	// later change takes its place.
	ErrSuperseded = errors.New("superseded by a newer epoch")
	// ErrSuspended is returned by changes of streams that had not reached a node when
	// [Manager.Suspend] was called. New changes fail with it too, until [Manager.Continue] or
	// [Manager.Prepare] is called.
	ErrSuspended = errors.New("dropped before it started, because its caller has disconnected")
	// ErrShut is returned by calls made during or after a planned stop.
	ErrShut = errors.New("replication was shut down")
	// ErrSocketClosed means that a peer closed its socket.
	ErrSocketClosed = errors.New("socket closed")
	// ErrFenced is the exit reason of a connection that was closed in order to open a new one with
	// the same name.
	ErrFenced = errors.New("connection fenced")
	// ErrStreamOpen means that a takeover was refused because the vbucket's stream is still open.
	ErrStreamOpen = errors.New("takeover of a vbucket with an open stream")
	// ErrNoReplication means that no replication with that producer and number is running.
	ErrNoReplication = errors.New("no such replication")
	// ErrUnknownNode means that [Options].Endpoints does not know the node.
	ErrUnknownNode = errors.New("unknown node")
	// ErrDeadline means that a call timed out before its replication was connected.
	ErrDeadline = errors.New("deadline exceeded")
)

// SocketClosedError says how a peer closed its socket. It matches [ErrSocketClosed].
type SocketClosedError struct{ Err error }

func (e *SocketClosedError) Error() string { return fmt.Sprintf("%v: %v", ErrSocketClosed, e.Err) }
func (e *SocketClosedError) Unwrap() error { return e.Err }

// Is makes the error match [ErrSocketClosed].
func (e *SocketClosedError) Is(target error) bool { return target == ErrSocketClosed }

// NotConnectedError means that a call failed because its replication did not connect in time. No
// engine has seen the call.
type NotConnectedError struct{ Err error }

func (e *NotConnectedError) Error() string { return fmt.Sprintf("not connected: %v", e.Err) }
func (e *NotConnectedError) Unwrap() error { return e.Err }

// NameInUseError means that another manager uses a replication's connection name. The evidence is
// that the replication's connection was closed right after it was opened, several times in a row:
// an engine closes a connection when another one is opened with the same name. The replication is
// paused for a while.
type NameInUseError struct {
	// Name is the DCP connection name, Node is the peer that closed the connection, and Kicks is
	// how many times it did so.
	Name, Node string
	Kicks      int
	Err        error
}

func (e *NameInUseError) Error() string {
	return fmt.Sprintf("name_in_use: another manager has the connection name %q: %s has closed ours right after its OPEN, %d times: %v",
		e.Name, e.Node, e.Kicks, e.Err)
}

func (e *NameInUseError) Unwrap() error { return e.Err }

// OverloadedError means that a request was refused because it would exceed a bound in [Limits].
type OverloadedError struct {
	What  string
	Limit int
}

func (e *OverloadedError) Error() string {
	return fmt.Sprintf("too many %s, the limit is %d", e.What, e.Limit)
}

// UnfencedError means that [Manager.Prepare] could not make sure that failed takeovers have
// stopped. It stops them by reopening the consumer's connection under the same name, and that
// failed. The takeovers may still be running in the consumer's engine, so until the connection is
// reopened, nobody knows which node has the active copies of these vbuckets.
type UnfencedError struct {
	VBs []uint16
	Err error
}

func (e *UnfencedError) Error() string {
	return fmt.Sprintf("takeovers not fenced: vb=%s: %v", joinVBs(e.VBs), e.Err)
}

func (e *UnfencedError) Unwrap() error { return e.Err }

// TakeoversLeftError means that takeovers from a node may still be running, so consumers may still
// become active for its vbuckets.
type TakeoversLeftError struct {
	// Names are the DCP names of the connections.
	Names []string
	Err   error
}

func (e *TakeoversLeftError) Error() string {
	return fmt.Sprintf("takeovers may still be running on %s: %v", strings.Join(e.Names, ", "), e.Err)
}

func (e *TakeoversLeftError) Unwrap() error { return e.Err }

// ReplicationError wraps an error with the replication on which it occurred.
type ReplicationError struct {
	Producer, Consumer string
	Conn               int
	Err                error
}

func (e *ReplicationError) Error() string {
	return fmt.Sprintf("replication %s→%s/%d: %v", e.Producer, e.Consumer, e.Conn, e.Err)
}

func (e *ReplicationError) Unwrap() error { return e.Err }

// wrap adds the replication to an error that does not name one yet.
func (r Replication) wrap(err error) error {
	var output *ReplicationError
	if err == nil || errors.As(err, &output) {
		return err
	}
	return &ReplicationError{Producer: r.Producer, Consumer: r.Consumer, Conn: r.Conn, Err: err}
}

// The two ends of a replication.
const (
	RoleConsumer = "consumer"
	RoleProducer = "producer"
)

// CrashError is the exit reason of a connection process that crashed.
type CrashError struct {
	// Role is [RoleConsumer] or [RoleProducer].
	Role string
	Err  error
	// Flight holds the last control events of the connection, oldest first: at most [Limits].Flight
	// of them, and never document data. The events are not part of the error text. If the crash
	// happened in an agent, the manager gets only the newest events. After a panic there is no
	// flight record; the exit reason has the stack instead.
	Flight []FlightEvent
}

func (e *CrashError) Error() string { return fmt.Sprintf("%s connection crashed: %v", e.Role, e.Err) }
func (e *CrashError) Unwrap() error { return e.Err }

// UnexpectedStreamEnd is the crash reason when the producer ended a stream before the consumer had
// answered its ADD_STREAM. From then on the two ends disagree about whether there is a stream.
type UnexpectedStreamEnd struct {
	VB        uint16
	AddOpaque mcbp.Opaque
	// StreamOpaque is the opaque of the STREAM_END.
	StreamOpaque mcbp.Opaque
	Reason       mcbp.EndReason
}

func (e *UnexpectedStreamEnd) Error() string {
	return fmt.Sprintf("unexpected_stream_end: STREAM_END (%v) before ADD_STREAM was answered: "+
		"vb=%d add_opaque=%v stream_opaque=%v code=%d",
		e.Reason, e.VB, e.AddOpaque, e.StreamOpaque, uint32(e.Reason))
}

// AddStreamTimeout is the crash reason when ADD_STREAMs made no progress before their timeout. The
// slices are parallel and sorted by vbucket; an entry of StreamOpaques is nil if no STREAM_REQ was
// seen for that vbucket.
type AddStreamTimeout struct {
	VBs           []uint16
	AddOpaques    []mcbp.Opaque
	StreamOpaques []*mcbp.Opaque
}

func (e *AddStreamTimeout) Error() string {
	return "add_stream_timeout: ADD_STREAM made no progress: " + describePending(e.VBs, e.AddOpaques, e.StreamOpaques)
}

// CloseStreamTimeout is the crash reason when CLOSE_STREAMs were not answered in time.
type CloseStreamTimeout struct{ VBs []uint16 }

func (e *CloseStreamTimeout) Error() string {
	return fmt.Sprintf("close_stream_timeout: CLOSE_STREAM was not answered: vb=%s", joinVBs(e.VBs))
}

// TakeoverTimeout is the crash reason when an accepted takeover made no progress before
// its timeout.
type TakeoverTimeout struct{ VBs []uint16 }

func (e *TakeoverTimeout) Error() string {
	return fmt.Sprintf("takeover_timeout: takeover made no progress: vb=%s", joinVBs(e.VBs))
}

// describedPending is the maximum number of vbuckets listed in an error message. The error's fields
// hold all of them.
const describedPending = 4

func describePending(vbs []uint16, adds []mcbp.Opaque, streams []*mcbp.Opaque) string {
	var b strings.Builder
	for i, vb := range vbs {
		if i == describedPending {
			fmt.Fprintf(&b, " and %d more", len(vbs)-i)
			break
		}
		if i > 0 {
			b.WriteString("; ")
		}
		add, stream := "-", "-" // an error from another process may lack fields
		if i < len(adds) {
			add = adds[i].String()
		}
		if i < len(streams) && streams[i] != nil {
			stream = streams[i].String()
		}
		fmt.Fprintf(&b, "vb=%d add_opaque=%s stream_opaque=%s", vb, add, stream)
	}
	return b.String()
}

func joinVBs(vbs []uint16) string {
	parts := make([]string, 0, len(vbs))
	for i, vb := range vbs {
		if i == describedPending {
			parts = append(parts, fmt.Sprintf("… (%d in all)", len(vbs)))
			break
		}
		parts = append(parts, fmt.Sprint(vb))
	}
	return strings.Join(parts, ",")
}

// UnknownOpaque is the crash reason when a node answered a request that was never sent.
type UnknownOpaque struct {
	Opcode mcbp.Opcode
	Opaque mcbp.Opaque
	Role   string
	// VBs lists the vbuckets that had an unanswered ADD_STREAM, sorted. The unexpected reply
	// contains no vbucket number, so it may concern any of them.
	VBs []uint16
}

func (e *UnknownOpaque) Error() string {
	vb, suspects := "-", ""
	switch len(e.VBs) {
	case 0:
	case 1:
		vb = fmt.Sprint(e.VBs[0])
	default:
		suspects = fmt.Sprintf(" (being added: vb %s)", joinVBs(e.VBs))
	}
	return fmt.Sprintf("unknown_opaque: %s answered a %v that was never sent: vb=%s add_opaque=%v stream_opaque=-%s",
		e.Role, e.Opcode, vb, e.Opaque, suspects)
}

// MalformedFrame is the crash reason when a frame has an invalid layout.
type MalformedFrame struct {
	Role   string
	Header [mcbp.HeaderLen]byte
	Why    string
}

func (e *MalformedFrame) Error() string {
	return fmt.Sprintf("malformed frame from %s: %s (header %x)", e.Role, e.Why, e.Header)
}

// FeatureMismatch is the crash reason when the two nodes negotiated different features. The next
// connection asks only for features that both support.
type FeatureMismatch struct {
	Feature mcbp.Feature
	// Producer and Consumer are the two nodes. The producer supports the feature, and the consumer
	// does not.
	Producer, Consumer string
}

func (e *FeatureMismatch) Error() string {
	return fmt.Sprintf("%v granted by producer %s, refused by consumer %s", e.Feature, e.Producer, e.Consumer)
}

// StreamStatusError means that a node refused a request for one vbucket. The connection is fine.
type StreamStatusError struct {
	Op     mcbp.Opcode
	VB     uint16
	Role   string
	Status mcbp.Status
	// Privilege names the privilege that the manager's user lacks on that node. It is set only if
	// the status is mcbp.StatusNoAccess and the privilege is known.
	Privilege string
	// Gone means that the stream has ended even though this node refused the CLOSE_STREAM. The
	// manager sends CLOSE_STREAM to both ends, and the other end may have accepted it. Or the
	// producer may have ended the stream.
	//
	// [Manager.Apply] still reports the refusal as a failure, and keeps the vbucket's desired
	// producer.
	Gone bool
}

func (e *StreamStatusError) Error() string {
	text := fmt.Sprintf("%v of vb %d refused by %s: %v", e.Op, e.VB, e.Role, e.Status)
	if e.Privilege != "" {
		text += ": the user lacks the privilege " + e.Privilege
	}
	return text
}

func (e *StreamStatusError) Unwrap() error { return e.Status }

// RollbackRefused means that the producer asked the copy to roll back to Seqno, so the manager did
// not restore or resume the stream, or did not begin the takeover. The producer has less data than
// the copy, or a different history: it may have restarted without its last writes, or with older
// files. Compare the two copies before you accept the rollback. To accept it, request the stream
// with [Manager.Apply] or [Manager.Want].
type RollbackRefused struct {
	VB    uint16
	Seqno uint64
}

func (e *RollbackRefused) Error() string {
	return fmt.Sprintf("stream of vb %d not opened: the producer wants the copy rolled back to seqno %d", e.VB, e.Seqno)
}

// StreamEndedError means that a stream came up but ended before the call was answered, or that a
// takeover stream ended before the consumer became active.
type StreamEndedError struct {
	VB     uint16
	Reason mcbp.EndReason
}

func (e *StreamEndedError) Error() string {
	return fmt.Sprintf("stream of vb %d ended: %v (code %d)", e.VB, e.Reason, uint32(e.Reason))
}

// ApplyError lists the vbuckets for which a call failed, with the reasons. The call succeeded for
// all other vbuckets.
type ApplyError struct{ ByVB map[uint16]error }

func (e *ApplyError) Error() string {
	vbs := slices.Sorted(maps.Keys(e.ByVB))
	if len(vbs) == 0 {
		return "no vbucket failed"
	}
	if len(vbs) == 1 {
		return e.ByVB[vbs[0]].Error()
	}
	return fmt.Sprintf("%d vbuckets failed, the first: %v", len(vbs), e.ByVB[vbs[0]])
}

// Unwrap returns the causes in vbucket order.
func (e *ApplyError) Unwrap() []error {
	vbs := slices.Sorted(maps.Keys(e.ByVB))
	errs := make([]error, len(vbs))
	for i, vb := range vbs {
		errs[i] = e.ByVB[vb]
	}
	return errs
}

// StaleEpoch means that a request was refused because its epoch, Got, is not the current one.
//
// Current is normally the highest epoch passed to [Manager.Prepare]. It is 0 if Prepare has never
// been called, or if Got is the highest epoch but Prepare has yet to succeed for it.
type StaleEpoch struct{ Got, Current uint64 }

func (e *StaleEpoch) Error() string {
	return fmt.Sprintf("stale epoch %d, current is %d", e.Got, e.Current)
}

// MetricsError means that [Options].Metrics rejected the manager's collector.
type MetricsError struct{ Err error }

func (e *MetricsError) Error() string { return fmt.Sprintf("dcp: Options.Metrics: %v", e.Err) }
func (e *MetricsError) Unwrap() error { return e.Err }

// NamedVBuckets returns the vbuckets named by a crash reason, sorted.
func NamedVBuckets(reason error) []uint16 {
	var (
		ended   *UnexpectedStreamEnd
		added   *AddStreamTimeout
		shut    *CloseStreamTimeout
		taken   *TakeoverTimeout
		unknown *UnknownOpaque
	)
	switch {
	case errors.As(reason, &ended):
		return []uint16{ended.VB}
	case errors.As(reason, &added):
		return slices.Clone(added.VBs)
	case errors.As(reason, &shut):
		return slices.Clone(shut.VBs)
	case errors.As(reason, &taken):
		return slices.Clone(taken.VBs)
	case errors.As(reason, &unknown) && len(unknown.VBs) == 1:
		return slices.Clone(unknown.VBs)
	}
	return nil
}
