package inspect

import (
	"errors"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file gives each problem of a bucket a kind and a list of nodes. Programs can then decide by
// those fields, instead of parsing the problem's text.

// addProblems adds problems to a bucket's status, both as texts and with their details.
func addProblems(b *cluster.BucketStatus, problems ...cluster.HealthProblem) {
	for _, p := range problems {
		b.Problems, b.ProblemDetails = append(b.Problems, p.Text), append(b.ProblemDetails, p)
	}
}

// repairProblem describes an error of the janitor's last run.
func repairProblem(err error) cluster.HealthProblem {
	kind := cluster.ProblemRepair
	if nodes.IsHold(err) {
		kind = cluster.ProblemHold
	}
	return cluster.HealthProblem{Kind: kind, Nodes: nodesOf(err), Text: err.Error()}
}

// nodesOf returns all nodes that an error is about, including those of the errors that it wraps.
func nodesOf(err error) (names []string) {
	switch e := err.(type) { //nolint:errorlint // the wrapped errors are visited below
	case *cluster.NodeError:
		names = []string{e.Node}
	case *cluster.NodeDownError:
		names = []string{e.Node}
	case *cluster.AgentError:
		names = []string{e.Node}
	case *cluster.AgentRestartedError:
		names = []string{e.Node}
	case *cluster.WaitingForNodes:
		names = slices.Clone(e.Nodes)
	case *cluster.UnknownVBucket:
		names = slices.Clone(e.Nodes)
	case *cluster.HistoryNeeded:
		names = slices.Clone(e.Nodes)
	case *kv.ConnectError:
		names = []string{e.Node}
	}
	wrapped := []error{errors.Unwrap(err)}
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		wrapped = several.Unwrap()
	}
	for _, cause := range wrapped {
		if cause != nil {
			names = lists.Union(names, nodesOf(cause))
		}
	}
	return lists.Exclude(names, "")
}

// awaitedNode returns a node that the janitor is waiting for before it can repair a vbucket, for
// [cluster.HeldVBucket].Node. The argument held is the janitor's reason for not repairing the
// vbucket. If that reason names several nodes, awaitedNode prefers one that is down. If it names
// none, the result is "".
func awaitedNode(held error, statuses []cluster.NodeStatus) string {
	awaited := nodesOf(held)
	for _, n := range statuses {
		if n.Gone() && slices.Contains(awaited, n.Node) {
			return n.Node
		}
	}
	if len(awaited) == 0 {
		return ""
	}
	return awaited[0]
}
