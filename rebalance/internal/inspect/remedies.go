package inspect

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// This file says what a piece of advice is for and what it does, so that no code has to recognise
// advice by its text.

// forNode makes a piece of advice the remedy for one node's problem.
func forNode(kind cluster.ProblemKind, node string, way advice.Advice) cluster.Remedy {
	remedy := problems.Remedy(kind, way)
	remedy.Node = node
	return remedy
}

// forBucket makes a piece of advice the remedy for one bucket's problem.
func forBucket(kind cluster.ProblemKind, bucket string, way advice.Advice) cluster.Remedy {
	remedy := problems.Remedy(kind, way)
	remedy.Bucket = bucket
	return remedy
}

// addingBack is like [forNode], for advice whose command adds the node back.
func addingBack(kind cluster.ProblemKind, node string, way advice.Advice) cluster.Remedy {
	remedy := forNode(kind, node, way)
	remedy.Action = cluster.ActionAddBack
	return remedy
}

// bringBack is the remedy for a failed-over node that is up.
func bringBack(node string) cluster.Remedy {
	return addingBack(cluster.ProblemFailedOver, node, advice.FailedOver(node))
}

// recoverLost returns the remedies for vbuckets that only failed-over nodes may still have.
func recoverLost(failedOver []string) []cluster.Remedy {
	const kind = cluster.ProblemNoActive
	if len(failedOver) == 0 {
		return []cluster.Remedy{problems.Doing(cluster.ActionRecreate, kind, advice.LostForGood())}
	}
	return []cluster.Remedy{
		addingBack(kind, failedOver[0], advice.Lost(failedOver[0])), problems.Doing(cluster.ActionRecreate, kind, advice.GiveUp()),
	}
}

// buildReplicas is the remedy for missing replicas, if there are nodes to hold them.
func buildReplicas() cluster.Remedy {
	return problems.Doing(cluster.ActionRebalance, cluster.ProblemTooFewReplicas, advice.TooFewReplicas())
}

// findNode is the remedy for missing replicas, if no active node is left to hold them.
func findNode(failedOver []string) cluster.Remedy {
	if len(failedOver) == 0 {
		return problems.Remedy(cluster.ProblemTooFewReplicas, advice.TooFewNodes(nil))
	}
	return addingBack(cluster.ProblemTooFewReplicas, failedOver[0], advice.TooFewNodes(failedOver))
}

// does returns a function that reports whether a remedy has one of the actions.
func does(actions ...cluster.RemedyAction) func(cluster.Remedy) bool {
	return func(r cluster.Remedy) bool { return slices.Contains(actions, r.Action) }
}

// addsBack reports whether a remedy adds back one of the nodes.
func addsBack(r cluster.Remedy, nodes ...string) bool {
	return r.Action == cluster.ActionAddBack && slices.Contains(nodes, r.Node)
}
