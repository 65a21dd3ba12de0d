package cluster

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Explanation says where a vbucket is, what keeps it from being where it should be, and how to fix that.
type Explanation struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
	// Key is the document that was asked about, if one was.
	Key string `json:"key,omitempty"`
	// Chain is its chain in the map: the active first, "" for a missing copy. Target is the chain that the current or an unfinished
	// rebalance is moving it to, nil if that is the same.
	Chain  vbmap.Chain `json:"chain"`
	Target vbmap.Chain `json:"target,omitempty"`
	// Served means that clients can read and write it: the node of its active answers, and its copy is active.
	Served bool `json:"served"`
	// Copies are all copies that nodes have or should have, in the order of the chain.
	Copies []ExplainedCopy `json:"copies"`
	// Move is its move, if it is being moved.
	Move *MoveStatus `json:"move,omitempty"`
	// Findings are sorted by importance. There is at least one.
	Findings []Finding `json:"findings"`
}

// ExplainedCopy is a copy of a vbucket as its node describes it.
type ExplainedCopy struct {
	Node string `json:"node"`
	// Role is the copy's role in the map: active, replica, or empty for none. Next is its role in Target.
	Role string `json:"role,omitempty"`
	Next string `json:"next,omitempty"`
	// Error is why nothing else is known: the node does not answer, or does not have the bucket.
	Error string `json:"error,omitempty"`
	// DownSince is when the node went down, if it is down.
	DownSince time.Time `json:"down_since,omitzero"`
	// State is active, replica, pending, dead or missing.
	State string `json:"state,omitempty"`
	// Seqno is the newest change that has arrived, Persisted the newest on disk. Behind is how many the active is ahead.
	Seqno     uint64 `json:"seqno"`
	Persisted uint64 `json:"persisted"`
	Behind    uint64 `json:"behind,omitempty"`
	// History lists the branches of history in which the copy's changes were written, newest first. Equal branches have the same data.
	History []HistoryBranch `json:"history,omitempty"`
	// Stream is where its changes come from, nil for a copy that needs none.
	Stream *ExplainedStream `json:"stream,omitempty"`
}

// HistoryBranch is an entry of a failover log: from Seqno on, changes were written under UUID, a hexadecimal number.
type HistoryBranch struct {
	UUID  string `json:"uuid"`
	Seqno uint64 `json:"seqno"`
}

// ExplainedStream is the replication of one copy.
type ExplainedStream struct {
	// From is the producer, or the intended one if the stream is not Live. Problem says why it is not live, and RetryAt when the next
	// attempt is, if that is known.
	From    string    `json:"from"`
	Live    bool      `json:"live"`
	Problem string    `json:"problem,omitempty"`
	RetryAt time.Time `json:"retry_at,omitzero"`
}

// Finding is one thing to know about a vbucket.
type Finding struct {
	Code FindingCode `json:"code"`
	Text string      `json:"text"`
	// Remedies are alternative ways to fix it.
	Remedies []Remedy `json:"remedies,omitempty"`
}

// Remedy is something that an operator can do.
type Remedy struct {
	Text string `json:"text"`
	// Command is ready to be pasted into a shell. It is empty if shearpin cannot do it.
	Command string `json:"command,omitempty"`
}

// FindingCode is a [Finding] in a word.
type FindingCode string

// The values of [FindingCode].
const (
	// FoundBucketHeld and FoundHeld: the bucket, or the vbucket, is held, because any change could lose data.
	FoundBucketHeld FindingCode = "bucket_held"
	FoundHeld       FindingCode = "held"
	// FoundLost: the map has no active for the vbucket.
	FoundLost FindingCode = "lost"
	// FoundSilent: a node that should have a copy does not report on it.
	FoundSilent FindingCode = "no_answer"
	// FoundState: a copy is not in the state that the map requires.
	FoundState FindingCode = "wrong_state"
	// FoundNoStream: a replica gets no changes.
	FoundNoStream FindingCode = "no_stream"
	// FoundDiverged: a copy that no chain needs has data that the active lacks.
	FoundDiverged FindingCode = "diverged"
	// FoundShort: the map has fewer replicas than the bucket should have.
	FoundShort FindingCode = "too_few_replicas"
	// FoundMoving, FoundWaiting and FoundUnmoved: a rebalance is moving the vbucket, has not moved it yet, or ended without moving it.
	FoundMoving  FindingCode = "moving"
	FoundWaiting FindingCode = "waiting_to_move"
	FoundUnmoved FindingCode = "not_moved"
	// FoundInPlace: no rebalance plans to move the vbucket.
	FoundInPlace FindingCode = "in_place"
)
