package dcp

import (
	"cmp"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Replication identifies one replication: a pair of connections for one bucket between two nodes.
type Replication struct {
	Bucket             string
	Producer, Consumer string
	// Conn numbers the replications between the same two nodes, starting at 0.
	Conn int
}

// Link is the name under which events embed a [Replication].
type Link = Replication

// Name is the replication's DCP connection name.
func (r Replication) Name() string { return ConnectionName(r.Producer, r.Consumer, r.Bucket, r.Conn) }

// replicationKey identifies a replication within its manager.
type replicationKey struct {
	producer string
	conn     int
}

func compareKeys(a, b replicationKey) int {
	return cmp.Or(cmp.Compare(a.producer, b.producer), cmp.Compare(a.conn, b.conn))
}

func keyOf(r Replication) replicationKey { return replicationKey{producer: r.Producer, conn: r.Conn} }

const (
	// Engines recognise a replication by this prefix.
	namePrefix = "replication:"
	// How many bytes of each part a shortened connection name keeps.
	nodeNamePrefixLen   = 35
	bucketNamePrefixLen = 60
)

// ConnectionName returns the DCP connection name for a replication of a bucket from producer to
// consumer. conn numbers the replications between the two nodes, starting at 0. The name is exactly
// the one that ns_server would use, and is at most 200 bytes long.
func ConnectionName(producer, consumer, bucket string, conn int) string {
	suffix := ""
	if conn > 0 {
		suffix = fmt.Sprintf("/%d", conn)
	}
	name := namePrefix + producer + "->" + consumer + ":" + bucket + suffix
	if len(name) <= mcbp.MaxConnectionNameLen {
		return name
	}
	common := commonPrefix(producer, consumer)
	// The hash only makes shortened names unique; it is not used for security.
	hash := sha1.Sum([]byte(name))
	return namePrefix + shortNode(producer, common) + "->" + shortNode(consumer, common) + ":" +
		bucket[:min(len(bucket), bucketNamePrefixLen)] + ":" + base64.StdEncoding.EncodeToString(hash[:])
}

func commonPrefix(a, b string) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// shortNode shortens a node's name to at most nodeNamePrefixLen bytes, for use in a connection
// name. common is the length of the prefix that the producer's and the consumer's names share. As
// much of that prefix is dropped as is needed to show the part in which they differ.
func shortNode(name string, common int) string {
	start := common
	if len(name)-common < nodeNamePrefixLen {
		start = max(0, len(name)-nodeNamePrefixLen)
	}
	return name[start:min(len(name), start+nodeNamePrefixLen)]
}

// Event reports a change in a replication. Events are published on [Options].Events. Each restart
// of a replication's consumer connection begins a new incarnation; incarnations are numbered
// from 1. Ignore an event if you have already seen one from a later incarnation.
type Event interface{ replicationEvent() }

type (
	// ConsumerStarted is published for each incarnation of a consumer connection, before it
	// connects.
	ConsumerStarted struct {
		Link
		Incarnation uint64
		At          time.Time
	}
	// ReplicationUp is published when both sockets are connected to each other and
	// streams can be set up.
	ReplicationUp struct {
		Link
		Incarnation uint64
		At          time.Time
	}
	// ReplicationCrashed is published when a replication loses its connections for any reason other
	// than a planned stop or a fence. All its streams are gone.
	ReplicationCrashed struct {
		Link
		Incarnation uint64
		Reason      error
		// VBs lists the vbuckets that Reason mentions, if any; see [NamedVBuckets].
		VBs []uint16
		At  time.Time
	}
	// ReplicationFenced is published when the manager has deliberately closed a replication's
	// connections in order to reconnect, for example for [Manager.Fence] or [Manager.Refresh]. All
	// of the replication's streams are gone. The manager restores them, except those that an
	// operation such as a move owns (see [Manager.Apply]).
	ReplicationFenced struct {
		Link
		Incarnation uint64
		At          time.Time
	}
	// ReplicationGaveUp is published when the connections have been restarted too often, or when
	// another manager uses the connection name ([NameInUseError]). The manager tries again later.
	ReplicationGaveUp struct {
		Link
		Reason error
		At     time.Time
	}
	// StreamEnded is published when a producer ends a live stream that was not closed on request.
	StreamEnded struct {
		Link
		VB     uint16
		Reason mcbp.EndReason
		At     time.Time
	}
	// StreamLost is published when a stream ends unexpectedly while an operation, such as a move,
	// owns its vbucket (see [Manager.Apply]). The manager doesn't reopen the stream; that is up to
	// the operation, which Owner names.
	StreamLost struct {
		Link
		VB    uint16
		Owner string
		Epoch uint64
		At    time.Time
	}
	// StreamHeld is published when a lost stream is not restored because that would roll the copy
	// back: see [RollbackRefused].
	StreamHeld struct {
		Link
		VB uint16
		// Seqno is the seqno to which the producer asked the copy to roll back.
		Seqno uint64
		At    time.Time
	}
)

func (ConsumerStarted) replicationEvent()    {}
func (ReplicationUp) replicationEvent()      {}
func (ReplicationCrashed) replicationEvent() {}
func (ReplicationFenced) replicationEvent()  {}
func (ReplicationGaveUp) replicationEvent()  {}
func (StreamEnded) replicationEvent()        {}
func (StreamLost) replicationEvent()         {}
func (StreamHeld) replicationEvent()         {}

// FlightKind is the kind of a [FlightEvent].
type FlightKind uint8

const (
	// FlightRead is a control frame that was read from a node. The event's Verdict says what
	// happened to the frame.
	FlightRead FlightKind = iota
	// FlightInjected is a frame that the connection process created and queued for a node.
	FlightInjected
	// FlightVBucket is a state change of a vbucket on the connection.
	FlightVBucket
	// FlightConnection is a state change of the connection itself.
	FlightConnection
)

// FlightEvent is one entry in a replication connection's flight recorder, which keeps the latest
// control frames and state changes. It is plain data.
type FlightEvent struct {
	// At is when the connection process picked up the event. The actions that it took in response
	// have the same timestamp.
	At   time.Time
	Kind FlightKind
	// Role is the end that the frame came from or goes to: [RoleConsumer] or [RoleProducer].
	Role     string
	Opcode   mcbp.Opcode
	Response bool
	// VB is the vbucket, or -1 if unknown. Responses have no vbucket field, so VB is taken from the
	// last request with the same opaque, if that request is still in the flight record.
	VB int
	// Opaque is the frame's opaque, as sent.
	Opaque mcbp.Opaque
	// Code is the status of a response, the reason of a STREAM_END, the flags of an ADD_STREAM or
	// STREAM_REQ, or the state of a SET_VBUCKET_STATE; 0 for other frames.
	Code uint32
	// Verdict says what happened to a frame that was read: pass, drop or crash.
	Verdict string
	// From and To are the states of a state change.
	From, To string
}

// String formats the event on one line.
func (e FlightEvent) String() string {
	at := e.At.Format("15:04:05.000000Z07:00")
	switch e.Kind {
	case FlightVBucket:
		return fmt.Sprintf("%s vb=%d: %s → %s", at, e.VB, e.From, e.To)
	case FlightConnection:
		return fmt.Sprintf("%s connection: %s → %s", at, e.From, e.To)
	case FlightInjected:
		return fmt.Sprintf("%s to %s: %s", at, e.Role, e.frame())
	case FlightRead:
	}
	return fmt.Sprintf("%s from %s: %s: %s", at, e.Role, e.frame(), e.Verdict)
}

func (e FlightEvent) frame() string {
	kind, vb := "request", "-"
	if e.Response {
		kind = "response"
	}
	if e.VB >= 0 {
		vb = fmt.Sprint(e.VB)
	}
	return fmt.Sprintf("%v %s vb=%s opaque=%v%s", e.Opcode, kind, vb, e.Opaque, e.code())
}

func (e FlightEvent) code() string {
	switch {
	case e.Response:
		return fmt.Sprintf(" status=%v", mcbp.Status(e.Code))
	case e.Opcode == mcbp.OpDCPStreamEnd:
		return fmt.Sprintf(" reason=%v (%d)", mcbp.EndReason(e.Code), e.Code)
	case e.Opcode == mcbp.OpDCPAddStream, e.Opcode == mcbp.OpDCPStreamReq:
		return fmt.Sprintf(" flags=%#x", e.Code)
	case e.Opcode == mcbp.OpDCPSetVBucketState:
		return fmt.Sprintf(" state=%v", mcbp.VBucketState(e.Code))
	}
	return ""
}
