package janitor

import (
	"errors"
	"slices"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// janitorReport converts the result of a repair to its public form.
func janitorReport(bucket string, r repair.Result) cluster.JanitorBucketReport {
	return cluster.JanitorBucketReport{
		Name: bucket, Epoch: r.Epoch, Chains: r.Chains, States: r.States,
		Deletions: r.Deletions, Streams: r.Streams, CatchingUp: r.CatchingUp,
		Held: r.HeldErrors(bucket), Kept: r.Kept, Discarded: r.Discarded, Losses: r.Losses, Errs: withRival(r.Problems),
		KeptChanges: r.KeptChanges, DiscardedChanges: r.DiscardedChanges,
	}
}

// Two managers whose stores are copies of each other use the same DCP connection names. An engine
// closes a connection when another is opened with the same name, so the managers keep disconnecting
// each other. Only a newer map on the nodes shows which manager is the current one.

// withRival replaces all errors caused by another manager with one *[cluster.AnotherManagerError],
// which comes first.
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
		if several, ok := err.(*cluster.NodesError); ok { //nolint:errorlint // the error is never wrapped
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
