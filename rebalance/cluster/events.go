package cluster

import (
	"encoding/json"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// LoggedEvent is an entry of a cluster's event log. Its JSON is an object on one line, without
// fields that do not apply. docs/monitoring.md lists the types and their fields.
type LoggedEvent struct {
	// Seq numbers the events of this cluster from 1. A gap means that the reader was too slow and
	// has missed events.
	Seq uint64
	// Type names the kind of event. If ns_server, the cluster manager of Couchbase Server, has an
	// equivalent event, Type is the name that ns_server uses.
	Type string
	At   time.Time
	// Run is the ID of the rebalance that the event belongs to.
	Run    string
	Bucket string
	// HasVB means that the event is about one vbucket, whose number is in VB.
	HasVB bool
	VB    uint16
	// Node is the node on which the event happened. For a replication, Node is the consumer and
	// Producer the other side.
	Node, Producer string
	// Nodes lists all nodes involved.
	Nodes []string
	// Keep, Eject, Failed and Delta list the nodes of a rebalance. They have the same meaning as
	// the fields of [ReportNodes].
	Keep, Eject, Failed, Delta []string
	// Before and After are a vbucket's old and new chain.
	Before, After vbmap.Chain
	Step          Step
	// State is the state of a vbucket.
	State string
	// Connection is the name of a DCP connection.
	Connection string
	// Reason says why the event happened, in a word or a sentence. Cause is the text of an error,
	// one entry per wrapped error, outermost first.
	Reason string
	Cause  []string
	// Count is a number whose meaning depends on the type.
	Count int
	// Who is the caller that asked for a change, From is where the command came from, and What is
	// the command. The caller's reason for the change is in the field Reason.
	Who, From, What string
	// Role is set if a replication has crashed. It says which of the replication's two DCP
	// connections failed first: "consumer" or "producer".
	Role string
}

// loggedJSON is the JSON form of a LoggedEvent.
type loggedJSON struct {
	Seq        uint64      `json:"seq"`
	Type       string      `json:"type"`
	Time       float64     `json:"ts"`
	Run        string      `json:"rebalanceId,omitempty"`
	Bucket     string      `json:"bucket,omitempty"`
	VB         *uint16     `json:"vbucket,omitempty"`
	Node       string      `json:"node,omitempty"`
	Producer   string      `json:"producerNode,omitempty"`
	Nodes      []string    `json:"nodes,omitempty"`
	Keep       []string    `json:"keepNodes,omitempty"`
	Eject      []string    `json:"ejectNodes,omitempty"`
	Failed     []string    `json:"failedNodes,omitempty"`
	Delta      []string    `json:"deltaNodes,omitempty"`
	Before     vbmap.Chain `json:"chainBefore,omitempty"`
	After      vbmap.Chain `json:"chainAfter,omitempty"`
	Step       Step        `json:"step,omitempty"`
	State      string      `json:"state,omitempty"`
	Connection string      `json:"connectionName,omitempty"`
	Reason     string      `json:"reason,omitempty"`
	Cause      []string    `json:"cause,omitempty"`
	Count      int         `json:"count,omitempty"`
	Who        string      `json:"who,omitempty"`
	From       string      `json:"from,omitempty"`
	What       string      `json:"what,omitempty"`
	Role       string      `json:"role,omitempty"`
}

// MarshalJSON implements [json.Marshaler]. The time is in seconds since 1970, to the microsecond.
func (e LoggedEvent) MarshalJSON() ([]byte, error) {
	out := loggedJSON{
		Seq:        e.Seq,
		Type:       e.Type,
		Time:       float64(e.At.UnixMicro()) / 1e6,
		Run:        e.Run,
		Bucket:     e.Bucket,
		Node:       e.Node,
		Producer:   e.Producer,
		Nodes:      e.Nodes,
		Keep:       e.Keep,
		Eject:      e.Eject,
		Failed:     e.Failed,
		Delta:      e.Delta,
		Before:     e.Before,
		After:      e.After,
		Step:       e.Step,
		State:      e.State,
		Connection: e.Connection,
		Reason:     e.Reason,
		Cause:      e.Cause,
		Count:      e.Count,
		Who:        e.Who,
		From:       e.From,
		What:       e.What,
		Role:       e.Role,
	}
	if e.HasVB {
		out.VB = &e.VB
	}
	return json.Marshal(out)
}

// UnmarshalJSON implements [json.Unmarshaler].
func (e *LoggedEvent) UnmarshalJSON(text []byte) error {
	var in loggedJSON
	if err := json.Unmarshal(text, &in); err != nil {
		return err
	}
	*e = LoggedEvent{
		Seq:        in.Seq,
		Type:       in.Type,
		At:         time.UnixMicro(int64(math.Round(in.Time * 1e6))),
		Run:        in.Run,
		Bucket:     in.Bucket,
		HasVB:      in.VB != nil,
		Node:       in.Node,
		Producer:   in.Producer,
		Nodes:      in.Nodes,
		Keep:       in.Keep,
		Eject:      in.Eject,
		Failed:     in.Failed,
		Delta:      in.Delta,
		Before:     in.Before,
		After:      in.After,
		Step:       in.Step,
		State:      in.State,
		Connection: in.Connection,
		Reason:     in.Reason,
		Cause:      in.Cause,
		Count:      in.Count,
		Who:        in.Who,
		From:       in.From,
		What:       in.What,
		Role:       in.Role,
	}
	if in.VB != nil {
		e.VB = *in.VB
	}
	return nil
}

// Event is something that happened in a cluster. Events are published on rebalance.Cluster.Events.
// A slow subscriber misses events but never blocks the cluster.
type Event interface{ clusterEvent() }

type (
	// RebalanceStarted is published when a rebalance is accepted.
	RebalanceStarted struct {
		ID string
		// RetryOf is the ID of the original rebalance, if this rebalance retries or continues it.
		RetryOf string
		At      time.Time
		// Who and Reason say who asked for the rebalance, and why.
		Who, Reason string
	}
	// RebalanceEnded is published when a rebalance has ended, whatever its outcome, and its report
	// is complete.
	RebalanceEnded struct{ Report Report }
	// MoveStarted is published when the move of a vbucket begins.
	MoveStarted struct {
		Bucket   string
		VB       uint16
		Old, New vbmap.Chain
		At       time.Time
	}
	// MoveEnded is published when a move ends. Err is nil if it was completed.
	MoveEnded struct {
		Bucket string
		VB     uint16
		Err    error
		At     time.Time
	}
	// RebalanceStuck is published when a rebalance has made no progress for Limits.Stuck.
	RebalanceStuck struct {
		ID    string
		Stuck Stuck
		At    time.Time
	}
	// RebalanceUnstuck is published when a stuck rebalance makes progress again. It is not
	// published if the rebalance ends while it is stuck.
	RebalanceUnstuck struct {
		ID     string
		Bucket string
		At     time.Time
	}
	// FilesCompacted is published when a node has compacted a bucket's files.
	FilesCompacted struct {
		Bucket, Node string
		// Files counts the compacted files, and Failed those that could not be compacted. Before
		// and After are the sizes in bytes.
		Files, Failed int
		Before, After uint64
		At            time.Time
	}
	// JanitorStarted is published when the janitor starts a run.
	JanitorStarted struct {
		Reason string
		At     time.Time
	}
	// JanitorEnded is published when a janitor run ends.
	JanitorEnded struct{ Report JanitorReport }
	// MaintenanceStarted is published when a maintenance window begins or is changed, and when a
	// manager starts during one.
	MaintenanceStarted struct{ Maintenance Maintenance }
	// MaintenanceEnded is published when a maintenance window ends.
	MaintenanceEnded struct{ At time.Time }
	// Audit records an administrative command after it has been carried out or refused. The cluster
	// never publishes this event itself. It is meant for programs that accept commands on the
	// cluster's behalf: publish an Audit on the cluster's event bus, and the command appears in the
	// event log.
	Audit struct {
		// Who is the caller, From is where the command came from, and What is the command itself.
		Who, From, What string
		// Reason is the reason given with the command.
		Reason string
		// Err is why the command was refused or failed.
		Err error
		At  time.Time
	}
)

func (MaintenanceStarted) clusterEvent() {}

func (MaintenanceEnded) clusterEvent() {}

func (FilesCompacted) clusterEvent() {}

func (RebalanceStarted) clusterEvent() {}

func (RebalanceEnded) clusterEvent() {}

func (MoveStarted) clusterEvent() {}

func (MoveEnded) clusterEvent() {}

func (RebalanceStuck) clusterEvent() {}

func (RebalanceUnstuck) clusterEvent() {}

func (JanitorStarted) clusterEvent() {}

func (JanitorEnded) clusterEvent() {}

func (Audit) clusterEvent() {}

type (
	// RebalanceBegan is published once a rebalance has determined its buckets and nodes, before it
	// changes anything.
	RebalanceBegan struct {
		ID      string
		Buckets []string
		Nodes   ReportNodes
		At      time.Time
	}
	// BucketRebalanceStarted is published when the rebalance starts on a bucket.
	BucketRebalanceStarted struct {
		ID, Bucket string
		At         time.Time
	}
	// BucketRebalanceEnded is published when the rebalance has finished with a bucket. Err is nil
	// on success.
	BucketRebalanceEnded struct {
		ID, Bucket string
		Err        error
		At         time.Time
	}
	// MoveStepped is published when a move reaches a step. It is also published, with an empty
	// Step, when the move ends.
	MoveStepped struct {
		Bucket string
		VB     uint16
		// From and To are the old and the new active; From is empty if there was none. Build lists
		// the nodes on which the move builds a new copy.
		From, To string
		Build    []string
		Step     Step
		// Previous is the step before this one, empty at the first step. Took is how
		// long Previous took.
		Previous Step
		Took     time.Duration
		At       time.Time
	}
	// ChainChanged is published when a vbucket's chain changes in the current map.
	ChainChanged struct {
		Bucket        string
		VB            uint16
		Before, After vbmap.Chain
		At            time.Time
	}
	// TargetSet is published when a bucket gets a fast-forward map, which is the map that a
	// rebalance is working towards. Moves is how many of its chains differ from the current map.
	TargetSet struct {
		Bucket string
		Moves  int
		At     time.Time
	}
	// TargetReset is published when a bucket's fast-forward map is removed. See [TargetSet].
	TargetReset struct {
		Bucket string
		At     time.Time
	}
	// VBucketStateSet is published when a node has confirmed a command that sets the state of one
	// of its copies, for example to active or replica.
	VBucketStateSet struct {
		Bucket, Node string
		VB           uint16
		State        mcbp.VBucketState
		Topology     [][]string
		At           time.Time
	}
	// BucketCreated is published when a new bucket has all its copies and is replicated.
	BucketCreated struct {
		Bucket string
		At     time.Time
	}
	// BucketFlushed is published when the documents of a bucket have been deleted on
	// all nodes that answer.
	BucketFlushed struct {
		Bucket string
		At     time.Time
	}
	// BucketDeleted is published when a bucket has been deleted on all nodes that answer.
	BucketDeleted struct {
		Bucket string
		At     time.Time
	}
	// BucketEdited is published when a bucket's settings have been changed.
	BucketEdited struct {
		Bucket string
		Edit   BucketEdit
		At     time.Time
	}
)

func (RebalanceBegan) clusterEvent() {}

func (BucketRebalanceStarted) clusterEvent() {}

func (BucketRebalanceEnded) clusterEvent() {}

func (MoveStepped) clusterEvent() {}

func (ChainChanged) clusterEvent() {}

func (TargetSet) clusterEvent() {}

func (TargetReset) clusterEvent() {}

func (VBucketStateSet) clusterEvent() {}

func (BucketCreated) clusterEvent() {}

func (BucketFlushed) clusterEvent() {}

func (BucketDeleted) clusterEvent() {}

func (BucketEdited) clusterEvent() {}

type (
	// FailoverStarted is published when the manager has recorded a failover in the store, and is
	// about to carry it out.
	FailoverStarted struct {
		ID    string
		Nodes []string
		At    time.Time
		// Who and Reason say who asked for the failover, and why.
		Who, Reason string
	}
	// FailoverEnded is published when a failover has ended, and its report is complete.
	FailoverEnded struct{ Report FailoverReport }
)

func (FailoverStarted) clusterEvent() {}

func (FailoverEnded) clusterEvent() {}
