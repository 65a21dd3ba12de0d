package wire

import (
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// Event is an event from an agent: about a replication, a process, a copy whose state was set, or a
// request to stop the engine.
type Event struct {
	// Number is the event's sequence number, which starts at 1 whenever the agent starts.
	Number uint64    `json:"number"`
	Kind   string    `json:"kind"`
	At     time.Time `json:"at"`

	Bucket      string               `json:"bucket,omitempty"`
	Producer    string               `json:"producer,omitempty"`
	Consumer    string               `json:"consumer,omitempty"`
	Conn        int                  `json:"conn,omitempty"`
	Incarnation uint64               `json:"incarnation,omitempty"`
	VB          uint16               `json:"vb,omitempty"`
	VBs         []uint16             `json:"vbs,omitempty"`
	Owner       string               `json:"owner,omitempty"`
	Epoch       uint64               `json:"epoch,omitempty"`
	Seqno       uint64               `json:"seqno,omitempty"`
	End         mcbp.EndReason       `json:"end,omitempty"`
	Reason      *errdata.Data        `json:"reason,omitempty"`
	Copy        *workercmd.CopyState `json:"copy,omitempty"`
	Process     *Process             `json:"process,omitempty"`
	// Flight holds the last entries in the flight recorder of the [dcp.CrashError] in Reason.
	Flight []dcp.FlightEvent `json:"flight,omitempty"`
}

// maxFlight limits the flight recorder entries in a crash event, to keep the event at about 10 KB:
// when a node is lost, hundreds of replications crash at once.
const maxFlight = 48

// Process is the wire form of a [supervisor.Event] in the agent, such as the start, exit or restart
// of a supervised process.
type Process struct {
	Kind       supervisor.EventKind `json:"kind"`
	Supervisor string               `json:"supervisor"`
	ID         string               `json:"id"`
	// Incarnation is as in [supervisor.Event].
	Incarnation int `json:"incarnation,omitempty"`
}

// The kinds of events. Readers skip unknown ones.
const (
	consumerStarted    = "consumer_started"
	replicationUp      = "replication_up"
	replicationCrashed = "replication_crashed"
	replicationFenced  = "replication_fenced"
	replicationGaveUp  = "replication_gave_up"
	streamEnded        = "stream_ended"
	streamLost         = "stream_lost"
	streamHeld         = "stream_held"
	stateSet           = "state_set"
	processChanged     = "process"
	stopAsked          = "stop_asked"
)

// StopAsked says that the agent's report about its machine has a new request to stop the engine.
type StopAsked struct{ At time.Time }

// StateSet says that the state of a copy was set.
type StateSet struct {
	Bucket, Node string
	workercmd.CopyState
	At time.Time
}

func replicationEvent(kind string, r dcp.Replication, at time.Time) Event {
	return Event{Kind: kind, At: at, Bucket: r.Bucket, Producer: r.Producer, Consumer: r.Consumer, Conn: r.Conn}
}

func (e *Event) replication() dcp.Replication {
	return dcp.Replication{Bucket: e.Bucket, Producer: e.Producer, Consumer: e.Consumer, Conn: e.Conn}
}

// EncodeEvent converts a [dcp.Event], a [supervisor.Event], a [StateSet] or a [StopAsked] to its
// wire form, leaving Number unset. ok is false for other values.
func EncodeEvent(event any, errs *errdata.Codecs) (line Event, ok bool) {
	switch e := event.(type) {
	case dcp.ConsumerStarted:
		line = replicationEvent(consumerStarted, e.Link, e.At)
		line.Incarnation = e.Incarnation
	case dcp.ReplicationUp:
		line = replicationEvent(replicationUp, e.Link, e.At)
		line.Incarnation = e.Incarnation
	case dcp.ReplicationCrashed:
		line = replicationEvent(replicationCrashed, e.Link, e.At)
		line.Incarnation = e.Incarnation
		line.Reason = errs.Encode(e.Reason)
		line.VBs = e.VBs
		if crash := (*dcp.CrashError)(nil); errors.As(e.Reason, &crash) {
			line.Flight = crash.Flight[max(0, len(crash.Flight)-maxFlight):]
		}
	case dcp.ReplicationFenced:
		line = replicationEvent(replicationFenced, e.Link, e.At)
		line.Incarnation = e.Incarnation
	case dcp.ReplicationGaveUp:
		line = replicationEvent(replicationGaveUp, e.Link, e.At)
		line.Reason = errs.Encode(e.Reason)
	case dcp.StreamEnded:
		line = replicationEvent(streamEnded, e.Link, e.At)
		line.VB, line.End = e.VB, e.Reason
	case dcp.StreamLost:
		line = replicationEvent(streamLost, e.Link, e.At)
		line.VB = e.VB
		line.Owner = e.Owner
		line.Epoch = e.Epoch
	case dcp.StreamHeld:
		line = replicationEvent(streamHeld, e.Link, e.At)
		line.VB, line.Seqno = e.VB, e.Seqno
	case StateSet:
		line = Event{Kind: stateSet, At: e.At, Bucket: e.Bucket, Consumer: e.Node, Copy: &e.CopyState}
	case StopAsked:
		line = Event{Kind: stopAsked, At: e.At}
	case supervisor.Event:
		replication, _ := dcp.ReplicationOf(e)
		line = replicationEvent(processChanged, replication, e.At)
		line.Reason = errs.Encode(e.Reason)
		line.Process = &Process{Kind: e.Kind, Supervisor: e.Supervisor, ID: e.ID, Incarnation: e.Incarnation}
	default:
		return Event{}, false
	}
	return line, true
}

// Decode is the reverse of [EncodeEvent]. It returns nil for an unknown kind of event.
func (e *Event) Decode(errs *errdata.Codecs) any {
	link := e.replication()
	switch e.Kind {
	case consumerStarted:
		return dcp.ConsumerStarted{Link: link, Incarnation: e.Incarnation, At: e.At}
	case replicationUp:
		return dcp.ReplicationUp{Link: link, Incarnation: e.Incarnation, At: e.At}
	case replicationCrashed:
		reason := errs.Decode(e.Reason)
		if crash := (*dcp.CrashError)(nil); errors.As(reason, &crash) {
			crash.Flight = e.Flight
		}
		return dcp.ReplicationCrashed{Link: link, Incarnation: e.Incarnation, Reason: reason, VBs: e.VBs, At: e.At}
	case replicationFenced:
		return dcp.ReplicationFenced{Link: link, Incarnation: e.Incarnation, At: e.At}
	case replicationGaveUp:
		return dcp.ReplicationGaveUp{Link: link, Reason: errs.Decode(e.Reason), At: e.At}
	case streamEnded:
		return dcp.StreamEnded{Link: link, VB: e.VB, Reason: e.End, At: e.At}
	case streamLost:
		return dcp.StreamLost{Link: link, VB: e.VB, Owner: e.Owner, Epoch: e.Epoch, At: e.At}
	case streamHeld:
		return dcp.StreamHeld{Link: link, VB: e.VB, Seqno: e.Seqno, At: e.At}
	case stateSet:
		if e.Copy != nil {
			return StateSet{Bucket: e.Bucket, Node: e.Consumer, CopyState: *e.Copy, At: e.At}
		}
	case stopAsked:
		return StopAsked{At: e.At}
	case processChanged:
		if p := e.Process; p != nil {
			event := supervisor.Event{
				At: e.At, Kind: p.Kind, Supervisor: p.Supervisor, ID: p.ID, Incarnation: p.Incarnation, Reason: errs.Decode(e.Reason),
			}
			if link != (dcp.Replication{}) {
				event.Tag = link
			}
			return event
		}
	}
	return nil
}
