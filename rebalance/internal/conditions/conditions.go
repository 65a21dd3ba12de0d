// Package conditions decides from a cluster's problems whether the cluster is healthy, balanced or
// settled, and can wait until it is. It also decides whether the problems allow a machine to stop.
// Both the library and the command use it.
package conditions

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// Unmet returns the reasons why the given conditions don't hold, or nil if they all hold. Settled
// includes Healthy and Balanced, but no condition is checked twice.
func Unmet(s cluster.Status, conditions ...cluster.Condition) []cluster.Unmet {
	return Stop{}.Obstacles(s, conditions...)
}

// problemsOf returns the problems of a status. The time is left out, because no condition depends
// on the age of a backup.
func problemsOf(s cluster.Status) problems.List { return problems.Of(s, time.Time{}) }

// preventing returns the problems that keep the conditions from holding.
func preventing(all problems.List, conditions []cluster.Condition) (found problems.List) {
	for _, c := range []cluster.Condition{cluster.Settled, cluster.Healthy, cluster.Balanced} {
		if slices.Contains(conditions, c) || slices.Contains(conditions, cluster.Settled) {
			found = append(found, all.Where(func(p problems.Problem) bool { return p.Prevents == c })...)
		}
	}
	return found
}

// unmetOf returns the problems as reasons to wait, without repetitions.
func unmetOf(found problems.List) (unmet []cluster.Unmet) {
	for _, p := range found {
		unmet = append(unmet, p.Unmet)
	}
	return slices.Compact(unmet)
}

// Reasons returns the texts of the reasons, without repetitions.
func Reasons(unmet []cluster.Unmet) (reasons []string) {
	for _, u := range unmet {
		if !slices.Contains(reasons, u.Reason) {
			reasons = append(reasons, u.Reason)
		}
	}
	return reasons
}

// Busy returns the running operation, if any, as an unmet condition.
func Busy(s cluster.Status) []cluster.Unmet { return unmetOf(problemsOf(s).Only(cluster.ProblemBusy)) }

// Unserving returns the reasons why some or all of a bucket's vbuckets may be unavailable to
// clients.
func Unserving(s cluster.Status, bucket string) []cluster.Unmet {
	found := problemsOf(s).Only(cluster.ProblemNoActive, cluster.ProblemUnchecked)
	return slices.DeleteFunc(append(holds(s), unmetOf(found)...), func(u cluster.Unmet) bool { return u.Bucket != bucket })
}

// NotUp lists what would keep a rebalance from working: active members that are not up or whose
// agents aren't connected, and buckets that the manager refuses to change (see
// [cluster.BucketStatus].Hold).
func NotUp(s cluster.Status) (unmet []cluster.Unmet) {
	for _, member := range s.Members {
		up := slices.ContainsFunc(s.Nodes, func(n cluster.NodeStatus) bool {
			return n.Node == member.Name && n.State == cluster.NodeUp && (n.Agent == nil || n.Agent.State == cluster.AgentConnected)
		})
		if member.Membership == cluster.Active && !up {
			reason := member.Name + " or its agent is not up"
			unmet = append(unmet, cluster.Unmet{Condition: cluster.Healthy, Kind: cluster.ProblemNode, Node: member.Name, Reason: reason})
		}
	}
	return append(unmet, holds(s)...)
}

// holds returns the buckets that the manager refuses to change now. A hold that only the janitor's
// last run has met is no more than a warning.
func holds(s cluster.Status) []cluster.Unmet {
	isCritical := func(p problems.Problem) bool { return p.Level == cluster.LevelCritical }
	return unmetOf(problemsOf(s).Only(cluster.ProblemHold).Where(isCritical))
}
