package janitor

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
)

// holdError tells users why a vbucket is left alone.
func holdError(bucket string, vb uint16, h *repair.Hold) error {
	switch h.Why {
	case repair.NoAnswer:
		return &cluster.WaitingForNodes{VB: vb, Nodes: h.Nodes}
	case repair.UnfencedTakeover:
		return &cluster.UnknownVBucket{VB: vb, Nodes: h.Nodes}
	case repair.HistoryNeeded:
		return &cluster.HistoryNeeded{VB: vb, Nodes: h.Nodes}
	case repair.OrphanedData:
		return &cluster.OrphanedData{VB: vb, Nodes: h.Nodes}
	case repair.HalfBuilt:
		return &cluster.HalfBuilt{VB: vb, Nodes: h.Nodes}
	case repair.Incomplete:
		return &cluster.IncompleteCopies{VB: vb, Nodes: h.Nodes, Since: h.Since}
	case repair.NoData:
		return &cluster.NoData{VB: vb}
	case repair.StillFed:
		return &cluster.StillReplicating{VB: vb, Consumer: h.Nodes[0], Producer: h.Nodes[1]}
	case repair.Conflict:
		e := &cluster.Conflict{Bucket: bucket, VB: vb}
		slices.SortStableFunc(h.Nodes, func(a, b string) int { // following the first advice loses the least
			x, y := h.Copies[a], h.Copies[b]
			return cmp.Or(cmp.Compare(y.HighPrepared, x.HighPrepared), cmp.Compare(y.HighSeqno, x.HighSeqno))
		})
		for _, node := range h.Nodes {
			c := h.Copies[node]
			e.Copies = append(e.Copies, cluster.ConflictingCopy{Node: node, State: c.State, HighSeqno: c.HighSeqno, UUID: c.UUID, FailoverLog: c.FailoverLog})
		}
		return e
	}
	return fmt.Errorf("vb %d is left alone: %v", vb, h)
}

// KindOfHold returns the kind of reason why a vbucket is left alone.
func KindOfHold(err error) cluster.HoldKind {
	var (
		conflict *cluster.Conflict
		unknown  *cluster.UnknownVBucket
		waiting  *cluster.WaitingForNodes
		history  *cluster.HistoryNeeded
		stray    *cluster.OrphanedData
		lost     *cluster.NoData
	)
	switch {
	case errors.As(err, &conflict):
		return cluster.HeldConflict
	case errors.As(err, &unknown):
		return cluster.HeldUnknown
	case errors.As(err, &waiting), errors.As(err, &history):
		return cluster.HeldWaiting
	case errors.As(err, &stray):
		return cluster.HeldOrphaned
	case errors.As(err, &lost):
		return cluster.HeldLost
	}
	return cluster.HeldOther
}

// janitorReport returns what users are told about a repair.
func janitorReport(bucket string, r repair.Result) cluster.JanitorBucketReport {
	return cluster.JanitorBucketReport{
		Name: bucket, Epoch: r.Epoch, Chains: r.Chains, States: r.States, Deletions: r.Deletions, Streams: r.Streams,
		Held: holdErrors(bucket, r.Held), Kept: r.Kept, Discarded: r.Discarded, Losses: r.Losses, Errs: withRival(repairErrors(r.Problems)),
	}
}

func failoverReport(bucket string, r repair.FailoverResult) cluster.BucketFailover {
	report := cluster.BucketFailover{
		Name: bucket, Epoch: r.Epoch, Promoted: r.Promoted, Shortened: r.Shortened, Lost: r.Lost, Overruled: r.Overruled, HalfBuilt: r.HalfBuilt,
		Losses:  r.Losses,
		Refused: holdErrors(bucket, r.Held), Errs: repairErrors(r.Problems),
	}
	describeFailover(&report)
	return report
}

func holdErrors(bucket string, held map[uint16]*repair.Hold) map[uint16]error {
	errs := make(map[uint16]error, len(held))
	for vb, hold := range held {
		errs[vb] = holdError(bucket, vb, hold)
	}
	return errs
}

func repairErrors(problems []error) (errs []error) {
	for _, problem := range problems {
		errs = append(errs, repairError(problem))
	}
	return errs
}

func repairError(err error) error {
	var failed *repair.Failed
	if errors.As(err, &failed) {
		return engineconn.NodesError(failed.Doing, failed.Nodes)
	}
	return err
}

// describeFailover fills in Reasons and Problems.
func describeFailover(b *cluster.BucketFailover) {
	for vb, err := range b.Refused {
		if b.Reasons == nil {
			b.Reasons = map[uint16]string{}
		}
		b.Reasons[vb] = err.Error()
	}
	for _, err := range b.Errs {
		b.Problems = append(b.Problems, err.Error())
	}
}

// KV engines can't tell two managers apart whose stores are copies of each other: each connection of one ends the other's. Only a
// newer map on the nodes shows which of the two has carried on.

// withRival replaces all errors caused by another manager with one *[cluster.AnotherManagerError], which comes first.
func withRival(errs []error) []error {
	var rival cluster.AnotherManagerError
	caused := func(err error) bool {
		var used *dcp.NameInUseError
		if !errors.As(err, &used) {
			return false
		}
		rival.Nodes = lists.Union(rival.Nodes, []string{used.Node})
		if rival.Err == nil {
			rival.Err = err
		}
		return true
	}
	var others []error
	for _, err := range errs {
		if several, ok := err.(*cluster.NodesError); ok { //nolint:errorlint // it was put there as it is
			left := &cluster.NodesError{Doing: several.Doing}
			for _, failed := range several.Failed {
				if !caused(failed) {
					left.Failed = append(left.Failed, failed)
				}
			}
			if len(left.Failed) > 0 {
				others = append(others, left)
			}
		} else if !caused(err) {
			others = append(others, err)
		}
	}
	if rival.Err == nil {
		return errs
	}
	slices.Sort(rival.Nodes)
	return append([]error{&rival}, others...)
}
