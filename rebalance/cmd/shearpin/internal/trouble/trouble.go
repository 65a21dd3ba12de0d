// Package trouble completes the library's list of problems with those that only the command knows
// of: the problems of the managers, of etcd and of the configuration file.
package trouble

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// The kinds of problem that the command adds.
const (
	OfManagers      cluster.ProblemKind = "managers"
	OfConfiguration cluster.ProblemKind = "configuration"
	OfReplication   cluster.ProblemKind = "replication"
)

// Of returns all problems that a manager's status shows.
func Of(s client.Status) problems.List {
	return slices.Concat(problems.Of(s.Status, time.Now()), Managers(s.Managers), configuration(s))
}

// Unsettled returns the reasons why it is not yet safe to take a machine out of service.
func Unsettled(s client.Status, stop conditions.Stop) []string {
	return slices.Concat(conditions.Reasons(stop.Obstacles(s.Status, cluster.Settled)),
		MissingBuckets(s), ManagerFailures(s.Managers).Texts())
}

// MissingBuckets lists the buckets of the configuration that don't exist yet.
func MissingBuckets(s client.Status) (missing []string) {
	for _, b := range s.Configuration.Missing {
		missing = append(missing, b.String())
	}
	return missing
}

// WorstFirst returns members sorted by severity: first those that are down, then those
// that have a problem.
func WorstFirst(members []cluster.Member, statuses []cluster.NodeStatus) []cluster.Member {
	rank := map[string]int{}
	for _, n := range statuses {
		switch {
		case n.State == cluster.NodeDown:
			rank[n.Node] = -2
		case n.Problem != "", n.Agent != nil && n.Agent.Reason != "":
			rank[n.Node] = -1
		}
	}
	return slices.SortedStableFunc(slices.Values(members), func(a, b cluster.Member) int { return rank[a.Name] - rank[b.Name] })
}
