package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// JanitorReport says what a run of the janitor did.
type JanitorReport struct {
	Reason  string                `json:"reason"`
	Started time.Time             `json:"started"`
	Ended   time.Time             `json:"ended"`
	Buckets []JanitorBucketReport `json:"buckets"`
}

// JanitorBucketReport says what the janitor did with one bucket, and what it could not do.
type JanitorBucketReport struct {
	Name string `json:"name"`
	// Epoch is the fencing number that this janitor run sent with its commands. A node that has
	// seen it refuses the commands of earlier operations. It is 0 if nothing had to change.
	Epoch uint64 `json:"epoch"`
	// Chains, States, Deletions and Streams count the janitor's changes: the chains that it changed
	// in the map, the copies whose state it set, the copies that it deleted, and the streams that
	// it opened.
	Chains    int `json:"chains"`
	States    int `json:"states"`
	Deletions int `json:"deletions"`
	Streams   int `json:"streams"`
	// CatchingUp counts the replicas that are up but not in sync yet. The janitor runs again soon
	// if there are any.
	CatchingUp int `json:"catching_up,omitempty"`
	// Held gives the reason for each vbucket that the janitor left unchanged.
	Held map[uint16]error `json:"-"`
	// Kept lists, by vbucket, the nodes with a diverged copy: one that is outside the chain, but
	// was not deleted because it has data that the active lacks.
	Kept map[uint16][]string `json:"kept,omitempty"`
	// Discarded lists the diverged copies that were deleted, as allowed by
	// rebalance.DiscardDiverged.
	Discarded map[uint16][]string `json:"discarded,omitempty"`
	// KeptChanges and DiscardedChanges say how far the copies in the fields Kept and Discarded have
	// diverged from their actives, with one entry per copy.
	KeptChanges      Divergence `json:"kept_changes,omitempty"`
	DiscardedChanges Divergence `json:"discarded_changes,omitempty"`
	// Losses are changes that may be missing because every node that had them was killed and
	// restarted, or had its files replaced by older ones.
	Losses []PossibleLoss `json:"losses,omitempty"`
	// Errs are failures of individual nodes and steps.
	Errs []error `json:"-"`
}

// Fixes returns the total number of changes that the janitor made.
func (r JanitorReport) Fixes() int {
	fixes := 0
	for _, b := range r.Buckets {
		fixes += b.Chains + b.States + b.Deletions + b.Streams
	}
	return fixes
}

// Problem returns a *JanitorError for the first bucket with a problem, or nil.
func (r JanitorReport) Problem() error {
	for _, b := range r.Buckets {
		if problems := allProblems(b.Errs, b.Held); len(problems) > 0 {
			return &JanitorError{Bucket: b.Name, Errs: problems}
		}
	}
	return nil
}

// JanitorError lists what the janitor could not repair in a bucket.
type JanitorError struct {
	Bucket string
	// Errs is not empty.
	Errs []error
}

func (e *JanitorError) Error() string {
	return fmt.Sprintf("janitor could not repair %q: %s", e.Bucket, listProblems(e.Errs, error.Error))
}

// Unwrap returns the individual problems.
func (e *JanitorError) Unwrap() []error { return e.Errs }

// FailoverRequest says which nodes to fail over.
type FailoverRequest struct {
	// Nodes are the nodes to fail over. Include every node that doesn't respond. An unresponsive
	// node that stays in the cluster might have the most up-to-date copy of a vbucket. The manager
	// can't check that, so the failover skips any vbucket whose outcome depends on it.
	Nodes []string `json:"nodes"`
	// AllowUnsafe accepts data loss. The failover then goes ahead even if a vbucket has no copy on
	// another node, has only copies that may be incomplete, or has surviving copies that conflict.
	AllowUnsafe bool `json:"allow_unsafe,omitempty"`
	// Who and Reason say who asked for the failover, and why, unless the context overrides them:
	// see [WithOrigin].
	Who    string `json:"who,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Force allows failing over nodes that still work, even if the nodes that would take over are
	// out of memory or disk space, and so refuse writes.
	Force bool `json:"force,omitempty"`
	// RiskDurable is a milder form of AllowUnsafe. It allows the failover even if the latest
	// durable writes may be lost. That can happen if the nodes being failed over form a majority of
	// a vbucket's chain, because they may have acknowledged a write that no other copy has yet.
	// Every vbucket must still be left with a copy that is in sync.
	RiskDurable bool `json:"risk_durable,omitempty"`
}

// FailoverReport says what a failover did.
type FailoverReport struct {
	ID          string   `json:"id"`
	Nodes       []string `json:"nodes"`
	AllowUnsafe bool     `json:"allow_unsafe"`
	// Who and Reason say who asked for the failover, and why.
	Who     string    `json:"who,omitempty"`
	Reason  string    `json:"reason,omitempty"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	// Buckets are the buckets that the nodes served, sorted by name.
	Buckets []BucketFailover `json:"buckets"`
	// Warning has a line for each bucket that is left with too few copies, saying which writes will
	// fail. It is only set in the report that is returned to the caller of a failover or of its dry
	// run, not in reports obtained in other ways.
	Warning string `json:"warning,omitempty"`
	// Err says why the failover is incomplete, and is nil if it is complete. If the failover has
	// failed in several buckets, Err only covers the first. Cause is the result of [Causes] for
	// Err.
	Err   error    `json:"-"`
	Cause []string `json:"cause,omitempty"`
}

// Problem returns the error of the first bucket whose failover is incomplete, or nil.
func (r *FailoverReport) Problem() error {
	var err error
	for i := range r.Buckets {
		err = cmp.Or(err, r.Buckets[i].Problem())
	}
	return err
}

// BucketFailover says what a failover did with one bucket.
type BucketFailover struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	// Promoted is the new active of each vbucket that lost its active.
	Promoted map[uint16]string `json:"promoted,omitempty"`
	// Shortened counts the vbuckets that only lost a replica.
	Shortened int `json:"shortened"`
	// NotDurable counts the vbuckets that are left with too few copies for durable writes, until a
	// rebalance.
	NotDurable int `json:"not_durable,omitempty"`
	// Lost are the vbuckets without a surviving copy, sorted. They have no active until a node with
	// their data is added back, or a rebalance recreates them empty.
	Lost []uint16 `json:"lost,omitempty"`
	// Overruled maps each vbucket whose surviving copies were in conflict to the node whose copy
	// was made active. The failover only makes that choice if the request allows it. The other
	// copies keep their data.
	Overruled map[uint16]string `json:"overruled,omitempty"`
	// HalfBuilt maps each vbucket whose surviving copies were all incomplete to the node whose copy
	// was made active. That copy may lack documents of any age.
	HalfBuilt map[uint16]string `json:"half_built,omitempty"`
	// InDoubt lists the vbuckets whose new active may have wrong data, sorted. Either that copy is
	// unreadable, or it differs from another copy that may be the correct one.
	//
	// The failover avoids promoting such a copy if it can. But it won't pick another copy that is
	// less certain to have all durable writes.
	InDoubt []uint16 `json:"in_doubt,omitempty"`
	// Losses are changes that may have been lost in the failover. The request had
	// accepted that risk.
	Losses []PossibleLoss `json:"losses,omitempty"`
	// Refused maps each vbucket that could not be failed over to the reason, such as
	// *[WaitingForNodes], *[UnknownVBucket], *[Conflict], *[OrphanedData], *[HalfBuilt],
	// *[IncompleteCopies] or *[StillReplicating]. The chain of such a vbucket still includes the
	// failed-over node.
	Refused map[uint16]error `json:"-"`
	// Errs lists the errors from individual nodes and steps of the failover. The janitor later
	// finishes the work that failed.
	Errs []error `json:"-"`
	// Reasons and Problems are the text forms of Refused and Errs, respectively, for use in JSON.
	Reasons  map[uint16]string `json:"refused,omitempty"`
	Problems []string          `json:"problems,omitempty"`
}

// Problem returns a *[FailoverError] if the bucket's failover is incomplete, or nil.
func (b *BucketFailover) Problem() error {
	if problems := allProblems(b.Errs, b.Refused); len(problems) > 0 {
		return &FailoverError{Bucket: b.Name, Errs: problems}
	}
	return nil
}

// FailoverError lists what a failover could not do in a bucket.
type FailoverError struct {
	Bucket string
	// Errs is not empty. It lists the failures of nodes and steps first, and then the vbuckets that
	// were refused.
	Errs []error
}

func (e *FailoverError) Error() string {
	return fmt.Sprintf("failover of %q is not complete: %s", e.Bucket, listProblems(e.Errs, error.Error))
}

// Unwrap returns the individual problems.
func (e *FailoverError) Unwrap() []error { return e.Errs }

// UnsafeFailover means that a failover was refused because it would lose data. Nothing has changed.
type UnsafeFailover struct {
	Nodes []string `json:"nodes"`
	// Lost lists the vbuckets without a copy on another node, by bucket, sorted.
	Lost map[string][]uint16 `json:"lost,omitempty"`
	// Incomplete lists, by bucket, the vbuckets that would be left only with copies that may lack
	// acknowledged changes.
	Incomplete map[string][]PossibleLoss `json:"incomplete,omitempty"`
	// HandedOver lists, by bucket, the nodes that may still have old copies of the vbuckets in
	// Lost. These nodes shut down cleanly after moving their actives to the nodes that would now be
	// failed over.
	//
	// If the failover goes ahead, the old copies become active when their nodes return, and all
	// writes since the move are lost.
	HandedOver map[string][]string `json:"handed_over,omitempty"`
}

func (e *UnsafeFailover) Error() string {
	return fmt.Sprintf("failover of %s would lose data: %s", strings.Join(e.Nodes, ", "), e.Losses())
}

// Losses describes the data that would be lost.
func (e *UnsafeFailover) Losses() string {
	var texts []string
	for _, bucket := range slices.Sorted(maps.Keys(e.Lost)) {
		lost := fmt.Sprintf("%s of %q", vbucketList(e.Lost[bucket]), bucket)
		if nodes := e.HandedOver[bucket]; len(nodes) > 0 {
			texts = append(texts, fmt.Sprintf("at best, %s would fall back to the copies on %s, which lack the writes since the handover",
				lost, strings.Join(nodes, ", ")))
		} else {
			texts = append(texts, "no other node has a copy of "+lost)
		}
	}
	for _, bucket := range slices.Sorted(maps.Keys(e.Incomplete)) {
		for _, loss := range e.Incomplete[bucket] {
			texts = append(texts, fmt.Sprintf("in bucket %q, the other copies of %s", bucket, loss))
		}
	}
	return strings.Join(texts, "; ")
}

// PossibleLoss lists vbuckets that may have lost acknowledged changes, meaning that none of their
// copies has those changes.
type PossibleLoss struct {
	// Since is the start of the period from which changes may be missing. It is [Unwatched] (the
	// Unix epoch) if the start is unknown.
	//
	// An old stored report may have the zero time, which means that the period began at about the
	// time when the nodes with the data failed or became unreachable.
	Since time.Time `json:"since,omitzero"`
	// Found is when the loss was noticed. It is zero if the loss hasn't happened yet, as in the
	// error of a failover that was refused.
	Found time.Time `json:"found,omitzero"`
	// VBuckets is sorted.
	VBuckets []uint16 `json:"vbuckets"`
	// InSync means that each vbucket would keep an in-sync copy after a failover, so only the
	// latest durable writes are at risk. The nodes to be failed over form a majority, and may have
	// acknowledged such writes on their own. To accept this risk, set
	// [FailoverRequest.RiskDurable].
	//
	// InSync is always false for a loss that has already happened.
	InSync bool `json:"in_sync,omitempty"`
	// Reason explains the loss if its cause isn't evident from the vbucket map, for example because
	// an operator chose to keep a damaged copy. Otherwise it is empty.
	Reason string `json:"reason,omitempty"`
	// Emptied means that the loss is certain and total: no copy was left, and the vbuckets were
	// recreated empty.
	Emptied bool `json:"emptied,omitempty"`
}

// Unwatched is a placeholder time, the Unix epoch. As [PossibleLoss].Since, it means that nobody
// knows how far back the lost changes go.
var Unwatched = time.Unix(0, 0).UTC()

// String returns a text such as "341 vbuckets (0-340) may lack changes made since 2026-12-21
// 03:12:05".
func (l PossibleLoss) String() string {
	if l.Emptied {
		return vbucketList(l.VBuckets) + " lost all documents, and had to be recreated empty"
	}
	text := vbucketList(l.VBuckets) + " may lack " + l.changes()
	if l.Reason != "" {
		text += ", because " + l.Reason
	}
	return text
}

func (l PossibleLoss) changes() string {
	switch {
	case l.Since.IsZero():
		return "the most recently acknowledged changes"
	case l.Since.Equal(Unwatched):
		return "changes made since an unknown time"
	}
	return "changes made since " + l.Since.Local().Format(time.DateTime)
}

// describedRanges is the maximum number of vbucket ranges that a message lists.
const describedRanges = 8

// vbucketList formats vbs, which must be sorted, as in "341 vbuckets (0-339, 512)".
func vbucketList(vbs []uint16) string {
	if len(vbs) == 1 {
		return fmt.Sprintf("vb %d", vbs[0])
	}
	ranges := lists.Ranges(vbs)
	if len(ranges) > describedRanges {
		ranges = append(ranges[:describedRanges], "…")
	}
	return fmt.Sprintf("%d vbuckets (%s)", len(vbs), strings.Join(ranges, ", "))
}

// StillServing means that a failover was refused, because some of the nodes to be failed over are
// still serving clients, and the manager can't make them stop. Their agents don't respond, but
// their engines are still talking to other nodes. After a failover, clients could go on writing to
// these nodes, and those writes would be lost. Nothing has been changed.
type StillServing struct{ Nodes []string }

func (e *StillServing) Error() string {
	return fmt.Sprintf("failover of %s would lose data: the engine still serves clients, "+
		"and the manager cannot block them while the node's agent does not answer; "+
		"start the agent, or stop the engine", strings.Join(e.Nodes, ", "))
}

// StillReplicating means that a failover did not promote a replica, because it couldn't close the
// replica's DCP stream from the failed-over node. While that stream is open, the replica's data may
// still change.
type StillReplicating struct {
	VB                 uint16
	Producer, Consumer string
}

func (e *StillReplicating) Error() string { return leftAlone(e.VB, e) }

func (e *StillReplicating) cause() string {
	return fmt.Sprintf("%s still streams from %s", e.Consumer, e.Producer)
}
