package conditions

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file says what in a status keeps a machine from getting permission to stop. That is
// everything that keeps the cluster from being settled, and every warning about another machine,
// unless it is excused here. So a new kind of problem blocks until someone decides otherwise.

// Caller is a node that asks for permission to stop.
type Caller struct {
	Node string
	// IsOut means that it has yet to get back actives or replicas that it has given up.
	IsOut bool
	// HasBegun means that its handover has.
	HasBegun bool
}

// lasting are the warnings that a working machine can have for weeks. Often all machines have them,
// and the cure is a round of reboots. A disk that lags belongs here because the handover waits for
// it.
var lasting = []cluster.WarningKind{
	cluster.WarningDisk, cluster.WarningMemory, cluster.WarningQuota, cluster.WarningConnections,
	cluster.WarningClock, cluster.WarningEngine, cluster.WarningCompaction, cluster.WarningOpenFiles,
	cluster.WarningCertificate, cluster.WarningUnchecked, cluster.WarningUnpersisted,
}

// Obstacles returns the reasons in s why c gets no permission. It leaves out two that package
// healing can attribute to a node, and a status can't: other stops, and empty slots in the chains.
func Obstacles(s cluster.Status, c Caller) []cluster.Unmet {
	s.Stopping, s.Buckets, s.ClientProblems = nil, slices.Clone(s.Buckets), c.excuseClientProblems(s.ClientProblems)
	if c.HasBegun {
		s.State = cluster.Idle
	}
	for i, b := range s.Buckets {
		s.Buckets[i] = c.excuse(s, b)
	}
	unmet := slices.Concat(Unmet(s, cluster.Settled), warnings(s))
	return slices.DeleteFunc(unmet, func(u cluster.Unmet) bool { return u.Node == c.Node })
}

// excuse returns b without the problems that are the caller's own, or that no waiting would cure.
func (c Caller) excuse(s cluster.Status, b cluster.BucketStatus) cluster.BucketStatus {
	isOnlyOwn := func(p cluster.HealthProblem) bool { return slices.Equal(p.Nodes, []string{c.Node}) }
	b.Problems, b.ProblemDetails = nil, slices.DeleteFunc(slices.Clone(ProblemsOf(b)), isOnlyOwn)
	if b.Comparison != nil {
		b.Comparison = new(*b.Comparison)
		b.Comparison.Unreadable = slices.DeleteFunc(slices.Clone(b.Comparison.Unreadable),
			func(u cluster.UnreadableCopy) bool { return u.Node == c.Node })
	}
	// The counts don't say which node is behind, or whether a move is to blame. Excusing them is
	// safe, because a handover ends with a wait for all other copies.
	if c.HasBegun {
		b.Map = cluster.MapSummary{}
	}
	hasProblem := slices.ContainsFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == c.Node && n.Problem != "" })
	if hasProblem || b.Map.AwaitingDisk[c.Node] > 0 {
		b.Map.OutOfSync, b.Map.NotDurable, b.Map.AwaitingDisk = 0, 0, maps.Clone(b.Map.AwaitingDisk)
		delete(b.Map.AwaitingDisk, c.Node)
	}
	if hasTooFewNodes := b.Replicas >= len(s.Members); c.IsOut || hasTooFewNodes {
		b.Map.NotDurable, b.Map.Moving, b.Map.Planning = 0, 0, false
	}
	b.Map.Short = 0
	return b
}

// excuseClientProblems returns the problems of kinds that the caller doesn't have. All certificates
// may expire together, and no machine could then reboot to get a new one.
func (c Caller) excuseClientProblems(problems []cluster.HealthProblem) []cluster.HealthProblem {
	isOwn := map[cluster.ProblemKind]bool{}
	for _, p := range problems {
		isOwn[p.Kind] = isOwn[p.Kind] || slices.Contains(p.Nodes, c.Node)
	}
	return slices.DeleteFunc(slices.Clone(problems), func(p cluster.HealthProblem) bool { return isOwn[p.Kind] })
}

// warnings lists the problems that a status shows although the cluster may be settled.
func warnings(s cluster.Status) (unmet []cluster.Unmet) {
	for _, n := range s.Nodes {
		if n.Problem != "" {
			unmet = append(unmet, ofNode(n.Node, "%s: %s", n.Node, n.Reason))
		}
	}
	for _, w := range s.Warnings {
		if !slices.Contains(lasting, w.Kind) && !slices.Contains(lasting, w.Subkind) {
			unmet = append(unmet, ofNode(w.Node, "%s: %s", w.Node, w.Text))
		}
	}
	for _, e := range s.Erasing {
		for _, node := range e.Nodes {
			unmet = append(unmet, ofNode(node, "%s has yet to erase old copies of %s", node, e.Bucket))
		}
	}
	for _, b := range s.Buckets {
		if b.Comparison != nil && len(b.Comparison.Differences) > 0 {
			unmet = append(unmet, ofBucket(cluster.Healthy, b.Name, 0, " has copies that differ"))
		}
	}
	return unmet
}
