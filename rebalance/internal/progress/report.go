package progress

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

func addStep(s *cluster.StepSummary, took cluster.Seconds) {
	s.Count++
	s.Total += took
	s.Average = s.Total / cluster.Seconds(s.Count)
	s.Longest = max(s.Longest, took)
}

// OutcomeOf returns a move's outcome for its error.
func OutcomeOf(err error) cluster.MoveOutcome {
	switch {
	case err == nil:
		return cluster.MoveDone
	case errors.Is(err, cluster.ErrMoveAborted):
		return cluster.MoveAborted
	case errors.Is(err, cluster.ErrStopped):
		return cluster.MoveStopped
	}
	return cluster.MoveFailed
}

// sumUp sums up the bucket's moves, and lists them.
func sumUp(b *cluster.BucketReport, moves []cluster.VBucketReport) {
	b.Steps, b.Move = map[cluster.Step]cluster.StepSummary{}, cluster.StepSummary{}
	for _, v := range moves {
		for _, s := range v.Steps {
			summary := b.Steps[s.Step]
			addStep(&summary, s.Took)
			b.Steps[s.Step] = summary
		}
		if v.Outcome == cluster.MoveDone {
			addStep(&b.Move, v.Took)
		}
	}
	b.VBuckets = moves
}

// listedMoves is the maximum number of moves that a report lists, across all buckets.
const listedMoves = 4096

// shortenReport keeps the most informative moves if there are too many.
func shortenReport(r *cluster.Report) {
	type place struct{ bucket, move int }
	var places []place
	for i, b := range r.Buckets {
		for j := range b.VBuckets {
			places = append(places, place{i, j})
		}
	}
	if len(places) <= listedMoves {
		return
	}
	at := func(p place) cluster.VBucketReport { return r.Buckets[p.bucket].VBuckets[p.move] }
	slices.SortStableFunc(places, func(a, b place) int { return byInterest(at(a), at(b)) })
	places = places[:listedMoves]
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(cmp.Compare(a.bucket, b.bucket), cmp.Compare(a.move, b.move)) })
	kept := make([][]cluster.VBucketReport, len(r.Buckets))
	for _, p := range places {
		kept[p.bucket] = append(kept[p.bucket], at(p))
	}
	for i := range r.Buckets {
		b := &r.Buckets[i]
		b.Omitted += len(b.VBuckets) - len(kept[i])
		b.VBuckets = kept[i]
	}
}

// WithoutMoves returns a copy of r that keeps the counts of moves, but not the lists of them.
func WithoutMoves(r cluster.Report) cluster.Report {
	r.Buckets = append([]cluster.BucketReport{}, r.Buckets...) // never null in JSON
	for i := range r.Buckets {
		b := &r.Buckets[i]
		b.VBuckets, b.Omitted = nil, b.Omitted+len(b.VBuckets)
	}
	return r
}

// byInterest is a comparison function for sorting moves. Moves that were not completed come before
// those that were. Within each group, slower moves come first.
func byInterest(a, b cluster.VBucketReport) int {
	if done := a.Outcome == cluster.MoveDone; done != (b.Outcome == cluster.MoveDone) {
		if done {
			return 1
		}
		return -1
	}
	return cmp.Or(cmp.Compare(b.Took, a.Took), cmp.Compare(a.VB, b.VB))
}

// FinishReport completes a report whose rebalance has ended.
func FinishReport(r *cluster.Report) {
	r.Cause = cluster.Causes(r.Err)
	if r.Cause == nil {
		r.Cause = []string{}
	}
	if e, ok := errors.AsType[*kv.StatusError](r.Err); ok && e.Op == mcbp.OpCreateBucket && e.Status == mcbp.StatusNotStored {
		r.LoadError = e.Message
	}
	r.Took = Took(r.Started, r.Ended)
	shortenReport(r)
	for i := range r.Buckets {
		if r.Buckets[i].Ended.IsZero() && !r.Buckets[i].Started.IsZero() {
			r.Buckets[i].Ended = r.Ended
		}
		r.Buckets[i].Took = Took(r.Buckets[i].Started, r.Buckets[i].Ended)
	}
	if r.Outcome == cluster.Complete {
		r.Fraction = 1
	}
	if r.Items.Known == "" {
		r.Items.Known = cluster.Uncounted
	}
	if r.Bytes.Known == "" {
		r.Bytes.Known = cluster.Uncounted
	}
	if r.Type == "" {
		r.Type = cluster.NormalRebalance
	}
	r.Message = outcomeMessage(r)
}

// Took is the time between two moments, 0 if one of them is not known.
func Took(from, to time.Time) cluster.Seconds {
	if from.IsZero() || to.Before(from) {
		return 0
	}
	return cluster.Seconds(to.Sub(from).Seconds())
}

// outcomeMessage is how the rebalance ended, in a sentence.
func outcomeMessage(r *cluster.Report) string {
	moves := fmt.Sprintf("%d of %d moves in %v", r.Moves, r.MovesPlanned, r.Took.Duration().Round(time.Millisecond))
	switch r.Outcome {
	case cluster.Complete:
		return fmt.Sprintf("Rebalance completed: %s.", moves)
	case cluster.Partial:
		return fmt.Sprintf("Rebalance completed, except for moves that were aborted on request: %s.", moves)
	case cluster.Stopped:
		isForFailover := errors.As(r.Err, new(*cluster.StoppedByFailover))
		if errors.Is(r.Err, cluster.ErrStopped) && !isForFailover { // it may say whose request that was
			return fmt.Sprintf("Rebalance %v: %s.", r.Err, moves)
		}
		return fmt.Sprintf("Rebalance stopped on request: %s.", moves)
	case cluster.Interrupted:
		return fmt.Sprintf("Rebalance interrupted, because %v. At least %d of %d moves were done.",
			cluster.ErrInterrupted, r.Moves, r.MovesPlanned)
	}
	return fmt.Sprintf("Rebalance failed after %s: %v.", moves, r.Err)
}

// RebalanceType returns the type of a rebalance that adds and removes the given numbers of nodes.
func RebalanceType(added, removed int) cluster.RebalanceType {
	switch {
	case added == removed && added > 0:
		return cluster.SwapRebalance
	case added > 0 && removed == 0:
		return cluster.NodeAddition
	case removed > 0 && added == 0:
		return cluster.NodeRemoval
	}
	return cluster.NormalRebalance
}

// DescribeNodes records in the report r which nodes take part in the rebalance. It is given the
// nodes that hold data now, and the nodes that should hold data afterwards.
func DescribeNodes(r *cluster.Report, servers, keep []string) {
	active, kept := lists.Union(servers), lists.Union(keep)
	slices.Sort(active)
	slices.Sort(kept)
	r.NodesAdded, r.NodesRemoved = nonNil(lists.Exclude(kept, active...)), nonNil(lists.Exclude(active, kept...))
	r.Nodes.Active = nonNil(active)
	r.Nodes.Keep = nonNil(kept)
	r.Nodes.Eject = r.NodesRemoved
	r.Nodes.Failed, r.Nodes.Delta = nonNil(r.Nodes.Failed), nonNil(r.Nodes.Delta)
	r.Type = RebalanceType(len(r.NodesAdded), len(r.NodesRemoved))
}

// nonNil returns an empty list instead of nil, so that the JSON is a list.
func nonNil(names []string) []string {
	if names == nil {
		return []string{}
	}
	return names
}

// AbortedMoves returns the error for a report with aborted moves, or nil if there are none.
func AbortedMoves(r *cluster.Report) error {
	byBucket := map[string][]uint16{}
	for _, b := range r.Buckets {
		if len(b.Aborted) > 0 {
			byBucket[b.Name] = b.Aborted
		}
	}
	if len(byBucket) == 0 {
		return nil
	}
	return &cluster.MovesAborted{ByBucket: byBucket}
}
