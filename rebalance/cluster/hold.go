package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// hold is implemented by errors that explain why the manager declines to repair a vbucket. Its
// cause method returns the explanation with the vbucket's number left out, so that vbuckets with
// the same problem can be reported together.
type hold interface {
	error
	cause() string
}

func leftAlone(vb uint16, h hold) string {
	return fmt.Sprintf("vb %d is left alone: %s", vb, h.cause())
}

// WaitingForNodes means that a vbucket is left unchanged because some nodes did not answer. One of
// those nodes may have the vbucket's only active copy, or its only data.
type WaitingForNodes struct {
	VB uint16
	// Nodes is sorted.
	Nodes []string
}

func (e *WaitingForNodes) Error() string { return leftAlone(e.VB, e) }

func (e *WaitingForNodes) cause() string {
	return "no answer from " + strings.Join(e.Nodes, ", ")
}

// UnknownVBucket means that the manager can't tell which copy of a vbucket will end up active. It
// abandoned a DCP takeover, but failed to close the takeover's connection. So the takeover may
// still complete at any moment, and make another copy active.
type UnknownVBucket struct {
	VB uint16
	// Nodes lists the nodes on which the takeover's connection could not be closed, sorted.
	Nodes []string
}

func (e *UnknownVBucket) Error() string { return leftAlone(e.VB, e) }

func (e *UnknownVBucket) cause() string {
	return fmt.Sprintf("an abandoned takeover is not fenced on %s", strings.Join(e.Nodes, ", "))
}

// IncompleteCopies means that a failover would leave only copies that may lack
// acknowledged changes.
type IncompleteCopies struct {
	VB uint16
	// Nodes are the nodes with these copies, sorted.
	Nodes []string
	// Since is when the first missing change may have been made, or [Unwatched] if that
	// is not known.
	Since time.Time
}

func (e *IncompleteCopies) Error() string { return leftAlone(e.VB, e) }

func (e *IncompleteCopies) cause() string {
	return fmt.Sprintf("its copies on %s may lack %s", strings.Join(e.Nodes, ", "), PossibleLoss{Since: e.Since}.changes())
}

// HistoryNeeded means that a vbucket is left unchanged because the failover logs of some of its
// copies could not be read. The manager needs those logs to compare the histories of the copies.
type HistoryNeeded struct {
	VB uint16
	// Nodes are in no particular order.
	Nodes []string
}

func (e *HistoryNeeded) Error() string { return leftAlone(e.VB, e) }

func (e *HistoryNeeded) cause() string {
	return fmt.Sprintf("failover logs of %s are needed", strings.Join(e.Nodes, ", "))
}

// Conflict means that no copy of a vbucket has all its data, so that making any of them active
// would lose acknowledged writes. An operator has to choose a copy with rebalance.Cluster.Promote.
// Until then the vbucket cannot be moved.
type Conflict struct {
	Bucket string
	VB     uint16
	// Copies are the conflicting copies, sorted so that the one with the latest durable write, by
	// seqno, comes first. Ties go to the copy with the highest seqno.
	Copies []ConflictingCopy
}

// ConflictingCopy is one side of a [Conflict].
type ConflictingCopy struct {
	Node        string
	State       mcbp.VBucketState
	HighSeqno   uint64
	UUID        uint64
	FailoverLog []kv.FailoverEntry
}

func (e *Conflict) Error() string {
	sides, ways := make([]string, len(e.Copies)), make([]string, len(e.Copies))
	for i, kept := range e.Copies {
		sides[i], ways[i] = kept.String(), advice.Conflict(e.Bucket, e.VB, kept.Node, kept.HighSeqno).Command
	}
	return fmt.Sprintf("vb %d is in conflict and left alone: %s; keep one of them, and lose the changes that only other copies have: %s",
		e.VB, strings.Join(sides, " against "), strings.Join(ways, ", or "))
}

// String returns a text such as "n0 (active, seqno 105, history 7@100 3@0)". The history is the
// failover log, with each entry written as UUID@seqno.
func (c ConflictingCopy) String() string {
	history := fmt.Sprintf(" %x", c.UUID)
	if len(c.FailoverLog) > 0 {
		history = ""
	}
	for _, entry := range c.FailoverLog {
		history += fmt.Sprintf(" %x@%d", entry.UUID, entry.Seqno)
	}
	return fmt.Sprintf("%s (%v, seqno %d, history%s)", c.Node, c.State, c.HighSeqno, history)
}

// OrphanedData means that a vbucket's data exists only on nodes outside its chain. The manager does
// not replace such a vbucket with an empty one.
type OrphanedData struct {
	VB uint16
	// Nodes is sorted.
	Nodes []string
}

func (e *OrphanedData) Error() string { return leftAlone(e.VB, e) }

func (e *OrphanedData) cause() string {
	return fmt.Sprintf("its only data is on %s, which is not in its chain", strings.Join(e.Nodes, ", "))
}

// HalfBuilt means that every remaining copy of a vbucket is incomplete, because it never finished
// receiving its first DCP snapshot. There is no way to tell which documents are missing.
//
// To accept the loss, fail over the nodes that had the complete copies, and set
// [FailoverRequest].AllowUnsafe. If those nodes are running again but have lost their data, use
// rebalance.Cluster.Promote instead.
type HalfBuilt struct {
	VB uint16
	// Nodes is sorted.
	Nodes []string
}

func (e *HalfBuilt) Error() string { return leftAlone(e.VB, e) }

func (e *HalfBuilt) cause() string {
	return fmt.Sprintf("only incomplete copies are left, on %s", strings.Join(e.Nodes, ", "))
}

// NoData means that a vbucket is lost: its chain is empty, and none of the bucket's current nodes
// has its data. A node that was failed over may still have the data.
type NoData struct {
	VB uint16
}

func (e *NoData) Error() string { return leftAlone(e.VB, e) }

func (e *NoData) cause() string {
	return "no active node has a copy; one that was failed over may have it"
}

// HoldKind is a short code for the reason why the janitor left a vbucket unchanged.
type HoldKind string

// The reasons for leaving a vbucket unchanged. Each stands for an error that has the details:
//   - HeldConflict for [Conflict];
//   - HeldUnknown for [UnknownVBucket];
//   - HeldWaiting for [WaitingForNodes] or [HistoryNeeded];
//   - HeldOrphaned for [OrphanedData];
//   - HeldLost for [NoData];
//   - HeldOther for any other error.
const (
	HeldConflict HoldKind = "conflict"
	HeldUnknown  HoldKind = "unknown"
	HeldWaiting  HoldKind = "waiting"
	HeldOrphaned HoldKind = "stray"
	HeldLost     HoldKind = "lost"
	HeldOther    HoldKind = "other"
)

// KindOfHold classifies the reason why the janitor left a vbucket unchanged.
func KindOfHold(err error) HoldKind {
	switch {
	case errors.As(err, new(*Conflict)):
		return HeldConflict
	case errors.As(err, new(*UnknownVBucket)):
		return HeldUnknown
	case errors.As(err, new(*WaitingForNodes)), errors.As(err, new(*HistoryNeeded)):
		return HeldWaiting
	case errors.As(err, new(*OrphanedData)):
		return HeldOrphaned
	case errors.As(err, new(*NoData)):
		return HeldLost
	}
	return HeldOther
}

// DescribeHolds converts errors that explain why vbuckets were left unchanged into a list that can
// be encoded as JSON, sorted by vbucket. Pass it [JanitorBucketReport].Held or
// [BucketFailover].Refused.
func DescribeHolds(reasons map[uint16]error) (held []HeldVBucket) {
	for _, vb := range slices.Sorted(maps.Keys(reasons)) {
		err := reasons[vb]
		one := HeldVBucket{VB: vb, Kind: KindOfHold(err), Reason: err.Error()}
		if h, ok := errors.AsType[hold](err); ok {
			one.Cause = h.cause()
		}
		held = append(held, one)
	}
	return held
}
