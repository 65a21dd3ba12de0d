package cluster

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Explanation says where a vbucket is, what keeps it from being where it should be, and
// how to fix that.
type Explanation struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
	// Key is the document key that was asked about. It is empty if the request named a vbucket.
	Key string `json:"key,omitempty"`
	// Chain lists the nodes that the map assigns to the vbucket. The active comes first, and ""
	// stands for a missing copy.
	//
	// Target is the chain that a running or unfinished rebalance has planned for the vbucket. It is
	// nil unless it differs from Chain.
	Chain  vbmap.Chain `json:"chain"`
	Target vbmap.Chain `json:"target,omitempty"`
	// Served means that clients can read and write the vbucket: the first node of the chain
	// answers, and its copy is in the active state.
	Served bool `json:"served"`
	// Copies are all copies that nodes have or should have, in the order of the chain.
	Copies []ExplainedCopy `json:"copies"`
	// Move is the vbucket's running move, or nil if there is none.
	Move *MoveStatus `json:"move,omitempty"`
	// Findings are sorted by importance. There is at least one.
	Findings []Finding `json:"findings"`
}

// ExplainedCopy is a copy of a vbucket as its node describes it.
type ExplainedCopy struct {
	Node string `json:"node"`
	// Role is the copy's role in the current map: "active", "replica", or empty if the copy isn't
	// in the chain. Next is the role that it will have in the chain [Explanation].Target.
	Role string `json:"role,omitempty"`
	Next string `json:"next,omitempty"`
	// Error says why the node could not describe the copy: the node does not answer, or does not
	// have the bucket.
	Error string `json:"error,omitempty"`
	// DownSince is when the node went down, if it is down.
	DownSince time.Time `json:"down_since,omitzero"`
	// State is active, replica, pending, dead or missing.
	State string `json:"state,omitempty"`
	// Seqno is the seqno of the newest change that the copy has received, and Persisted that of the
	// newest change on disk. Behind is how many seqnos the copy lags behind the active. If Error
	// is set, none of the three is known, and all are 0.
	Seqno     uint64 `json:"seqno"`
	Persisted uint64 `json:"persisted"`
	Behind    uint64 `json:"behind,omitempty"`
	// History is the copy's failover log, newest entry first. Where two copies have an entry in
	// common, they have the same data for that part of their history.
	History []HistoryBranch `json:"history,omitempty"`
	// Stream is the stream that feeds the copy, or nil if the copy needs none.
	Stream *ExplainedStream `json:"stream,omitempty"`
}

// HistoryBranch is an entry of a failover log: from Seqno on, changes were written under UUID, a
// hexadecimal number.
type HistoryBranch struct {
	UUID  string `json:"uuid"`
	Seqno uint64 `json:"seqno"`
}

// ExplainedStream is the replication of one copy.
type ExplainedStream struct {
	// From is the node that feeds the copy, or should feed it. If the stream is down, Live is
	// false, Problem says why, and RetryAt is the time of the next attempt to open it, if known.
	From    string    `json:"from"`
	Live    bool      `json:"live"`
	Problem string    `json:"problem,omitempty"`
	RetryAt time.Time `json:"retry_at,omitzero"`
}

// Finding is one observation about a vbucket in an [Explanation].
type Finding struct {
	Code FindingCode `json:"code"`
	Text string      `json:"text"`
	// Remedies are alternative ways to fix the problem.
	Remedies []Remedy `json:"remedies,omitempty"`
}

// Remedy is something that an operator can do.
type Remedy struct {
	Text string `json:"text"`
	// Command is ready to be pasted into a shell. It is empty if there is no shearpin command for
	// the remedy.
	Command string `json:"command,omitempty"`
	// Kind is the kind of problem that the remedy is for. Node and Bucket are set if the remedy is
	// only for that node or bucket. A manager with release 1.4 sets neither these nor Action.
	Kind   ProblemKind `json:"kind,omitempty"`
	Node   string      `json:"node,omitempty"`
	Bucket string      `json:"bucket,omitempty"`
	// Action is set if the command adds a node back or starts a rebalance.
	Action RemedyAction `json:"action,omitempty"`
}

// String puts the command last, so that it is easy to select and copy.
func (r Remedy) String() string { return advice.Advice{Text: r.Text, Command: r.Command}.String() }

// RemedyAction says what the command of a [Remedy] does. Later releases may add actions.
type RemedyAction string

// The actions.
const (
	// ActionAddBack adds the remedy's node back.
	ActionAddBack RemedyAction = "add_back"
	// ActionRebalance spreads the vbuckets over all active nodes.
	ActionRebalance RemedyAction = "rebalance"
	// ActionRebuild is a rebalance that only builds missing replicas.
	ActionRebuild RemedyAction = "rebuild"
	// ActionRemove is a rebalance that empties nodes.
	ActionRemove RemedyAction = "remove"
	// ActionRecreate is a rebalance that recreates lost vbuckets empty.
	ActionRecreate RemedyAction = "recreate"
)

// FindingCode identifies the kind of a [Finding].
type FindingCode string

// The values of [FindingCode].
const (
	// FoundBucketHeld means that the manager won't touch the bucket, because any change could lose
	// data. FoundHeld means the same for just this vbucket.
	FoundBucketHeld FindingCode = "bucket_held"
	FoundHeld       FindingCode = "held"
	// FoundLost means that the map has no active for the vbucket.
	FoundLost FindingCode = "lost"
	// FoundSilent means that a node that should have a copy does not report the copy's state.
	FoundSilent FindingCode = "no_answer"
	// FoundNodeProblem means that the active's node has a [Problem] that turns clients away.
	FoundNodeProblem FindingCode = "node_problem"
	// FoundState means that a copy is not in the state that the map requires.
	FoundState FindingCode = "wrong_state"
	// FoundNoStream means that a replica gets no changes.
	FoundNoStream FindingCode = "no_stream"
	// FoundDiverged means that a copy outside the chain has data that the active lacks.
	FoundDiverged FindingCode = "diverged"
	// FoundShort means that the map has fewer replicas than the bucket should have.
	FoundShort FindingCode = "too_few_replicas"
	// FoundMoving means that a rebalance is moving the vbucket, FoundWaiting that the move has not
	// started yet, and FoundUnmoved that a rebalance ended without moving the vbucket.
	FoundMoving  FindingCode = "moving"
	FoundWaiting FindingCode = "waiting_to_move"
	FoundUnmoved FindingCode = "not_moved"
	// FoundInPlace means that no move of the vbucket is planned at present. A running rebalance
	// that hasn't reached the vbucket's bucket may still move it.
	FoundInPlace FindingCode = "in_place"
)
