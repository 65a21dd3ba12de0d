package cluster

import (
	"fmt"
	"time"
)

// Progress is how far a rebalance has got. Unknown quantities are marked as such, not
// shown as zero.
type Progress struct {
	// State is the state of the rebalance, such as [Rebalancing] or [Paused]. It is [Idle] once the
	// rebalance has ended.
	State State `json:"state"`
	// Stage is the stage of the current bucket. It is empty before the first bucket and
	// after the last.
	Stage Stage `json:"stage,omitempty"`
	// Fraction goes from 0 to 1 and never falls. All buckets have equal weight, as do all moves
	// within a bucket.
	Fraction float64 `json:"fraction"`
	// MovesDone and MovesPlanned count vbuckets. A bucket's moves are only planned when the
	// rebalance reaches that bucket.
	MovesDone    int `json:"moves_done"`
	MovesPlanned int `json:"moves_planned"`
	// Bucket is the bucket being rebalanced, empty before the first one starts. BucketNumber is its
	// position, counting from 1. Buckets is the number of buckets, 0 until it is known.
	Bucket       string `json:"bucket,omitempty"`
	BucketNumber int    `json:"bucket_number"`
	Buckets      int    `json:"buckets"`
	// Nodes gives, for each node, the completed fraction of its moves in the current
	// bucket, from 0 to 1.
	Nodes map[string]float64 `json:"nodes,omitempty"`
	// Items counts the documents to be copied by all moves planned so far.
	Items Amount `json:"items"`
	// Bytes measures the data that the moves have transferred so far, in Bytes.Done. There is no
	// way to know the final total, because engines don't report the size of a vbucket. So
	// Bytes.Total just repeats Bytes.Done, and Bytes.Known is never [Counted].
	Bytes Amount `json:"bytes"`
	// Rate is averaged over the last two minutes, or over the last twenty moves if they
	// took longer.
	Rate Rate `json:"rate"`
	// Remaining is the estimated time until all moves are done. The manager extrapolates from both
	// the moves per second and the items per second, and reports the longer time.
	//
	// Remaining is only valid if RemainingKnown is set. There is no estimate at the start, during a
	// pause, after two minutes without progress, or while some bucket's moves are still unplanned.
	Remaining      time.Duration `json:"remaining_ns"`
	RemainingKnown bool          `json:"remaining_known"`
	// Throttle is the throttle in effect, or nil if the moves are not throttled.
	Throttle *Throttle `json:"throttle,omitempty"`
	// InFlight lists the running moves, sorted by vbucket. Their field WaitingFor may be up to a
	// second old.
	InFlight []MoveStatus `json:"in_flight,omitempty"`
	// Stuck is nil unless the rebalance has made no progress for the time in [Limits].Stuck.
	Stuck *Stuck `json:"stuck,omitempty"`
}

// State is what the cluster is doing.
type State string

// The states of a cluster. The janitor only runs automatically while the cluster is [Idle].
const (
	Idle        State = "idle"
	Rebalancing State = "rebalancing"
	// Paused means that a rebalance starts no more moves until it is resumed.
	Paused State = "paused"
	// Stopping means that a rebalance is being stopped.
	Stopping State = "stopping"
	// FailingOver means that a failover is running. It cannot be stopped.
	FailingOver State = "failing over"
	// ChangingMembers means that a membership change is in progress, during which
	// nothing else can run.
	ChangingMembers State = "changing members"
)

// Stage is the phase of a rebalance for one bucket.
type Stage string

// The stages of a bucket.
const (
	// StagePreparing creates the bucket on new nodes, repairs it, and plans its moves.
	StagePreparing Stage = "preparing"
	// StageMoving moves vbuckets.
	StageMoving Stage = "moving"
	// StageFinishing checks the result and removes nodes that no longer have any of the bucket's
	// vbuckets.
	StageFinishing Stage = "finishing"
)

// Amount is a quantity and how much of it is done. Done never exceeds Total.
type Amount struct {
	Done  uint64 `json:"done"`
	Total uint64 `json:"total"`
	// Known says whether Done and Total come from a complete count.
	Known Knowledge `json:"known"`
}

// Left returns the amount that remains to be done.
func (a Amount) Left() uint64 { return a.Total - min(a.Done, a.Total) }

// Knowledge says whether the numbers in an [Amount] come from a complete count, a partial count, or
// no count at all.
type Knowledge string

// The values of [Knowledge]. With Uncounted, the numbers in an [Amount] are meaningless. With
// PartlyCounted, they are too low. With Counted, they are complete.
const (
	Uncounted     Knowledge = "no"
	PartlyCounted Knowledge = "partly"
	Counted       Knowledge = "yes"
)

// Rate is the speed of a rebalance, per second; 0 while unknown.
type Rate struct {
	Moves float64 `json:"moves_per_second"`
	Items float64 `json:"items_per_second"`
	Bytes float64 `json:"bytes_per_second"`
}

// MoveStatus is a move in progress.
type MoveStatus struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
	// From is the node that had the active before the move, or empty if there was no active. To is
	// the node that will have it afterwards. If the move only changes replicas, To is the node of
	// the first new replica.
	From string `json:"from"`
	To   string `json:"to"`
	// Step is the move's current step, empty before the first one. Since is when that step began.
	Step  Step      `json:"step"`
	Since time.Time `json:"since"`
	// WaitingFor describes what the move is waiting for, and from which node.
	WaitingFor string `json:"waiting_for,omitempty"`
	// Started is when the move began, Advanced when it last made progress.
	Started  time.Time `json:"started"`
	Advanced time.Time `json:"advanced"`
	// Items counts the documents to be copied to the move's new copies.
	Items Amount `json:"items"`
}

// String returns, for example, "vb 7 n0→n3 at backfill: n3: backfill from n0".
func (m MoveStatus) String() string {
	return fmt.Sprintf("vb %d %s→%s at %s: %s", m.VB, m.From, m.To, m.Step, m.WaitingFor)
}

// Stuck describes a rebalance that makes no progress: no move begins, ends or reaches its next
// step, and no new copy advances.
type Stuck struct {
	// Since is when the rebalance last made any progress.
	Since time.Time `json:"since"`
	// Stage and Bucket say where the rebalance is stuck. Moves are the running moves.
	Stage  Stage        `json:"stage"`
	Bucket string       `json:"bucket,omitempty"`
	Moves  []MoveStatus `json:"moves"`
}

// String lists the vbuckets, each with its step and what it waits for.
func (s Stuck) String() string {
	if len(s.Moves) == 0 {
		return fmt.Sprintf("%s %q", s.Stage, s.Bucket)
	}
	return listProblems(s.Moves, MoveStatus.String)
}

// Step is one stage of a vbucket's move.
type Step string

// The steps of a move, in their usual order. A move skips the steps that it doesn't need. For
// example:
//
//   - A move that only changes replicas skips StepTakeover and StepState, and runs StepActivate
//     after StepCommit.
//   - A move that creates a vbucket from scratch starts at StepActivate.
const (
	// StepFiles copies the vbucket's file to new copies, in buckets with [CopyFiles]. The later
	// steps then have only recent writes to stream.
	StepFiles Step = "files"
	// StepReplica creates the new copies, as replicas, because only replicas can be backfilled.
	StepReplica Step = "replica"
	// StepStream opens streams from the old active to the new copies.
	StepStream Step = "stream"
	// StepBackfill waits until the new copies have nearly all data, so that the takeover is short.
	StepBackfill Step = "backfill"
	// StepPersist waits until the new copies have written all of the active's data to disk. To let
	// the disks keep up, the next vbucket's backfill normally waits for this step to end. It
	// doesn't wait if the current vbucket is small.
	StepPersist Step = "persist"
	// StepTopology makes durable writes wait for a majority of the new chain as well as of the old
	// chain, so that they are safe in both.
	StepTopology Step = "topology"
	// StepBarrier waits until the new copies have written to disk all the writes from before
	// StepTopology, because only the old chain has acknowledged those.
	StepBarrier Step = "barrier"
	// StepVerify, if Config.Verify asks for it, compares the new copies with the active.
	StepVerify Step = "verify"
	// StepTakeover makes the new active take over from the old one. From here on a move cannot be
	// stopped or aborted.
	StepTakeover Step = "takeover"
	// StepActivate makes durable writes wait only for a majority of the new chain.
	StepActivate Step = "activate"
	// StepCommit writes the new chain into the map.
	StepCommit Step = "commit"
	// StepClose closes the streams from the old active, since a copy can have only one
	// incoming stream.
	StepClose Step = "close"
	// StepState makes the old active a replica, if it stays in the chain.
	StepState Step = "state"
	// StepOpen opens the streams from the new active.
	StepOpen Step = "open"
	// StepDelete deletes the copies that are no longer in any chain.
	StepDelete Step = "delete"
	// StepUndoTopology is the first step of aborting a move that has reached StepTopology. It makes
	// durable writes wait only for the old chain again. This must happen before the streams to the
	// new copies are closed, or writes would wait for copies that no longer receive them.
	StepUndoTopology Step = "undo-topology"
	// StepUndoStreams closes the streams to the new copies, when a move is aborted. The copies are
	// not deleted; the janitor decides what to do with them.
	StepUndoStreams Step = "undo-streams"
)
