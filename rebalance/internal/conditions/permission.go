package conditions

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file decides which problems in a status keep a machine from getting permission to stop. By
// default, they all do: every reason why the cluster isn't settled, and every warning about another
// machine. The exceptions are listed here. So a new kind of problem blocks reboots until someone
// decides that it is harmless.

// Caller is a node that asks for permission to stop.
type Caller struct {
	Node string
	// IsOut means that the node has lost actives or replicas, in a handover or a failure, and
	// hasn't got them back yet. The cluster is then unbalanced, but that is no reason to refuse
	// this node permission to stop.
	IsOut bool
	// HasBegun is set once the node has started to hand its vbuckets over. The cluster then looks
	// busy and unbalanced because of those moves, which is no reason to refuse this node permission
	// to stop.
	HasBegun bool
}

// lasting lists the kinds of warning that don't block permission to stop a machine. A working
// machine can have these warnings for weeks. Often all machines have the same one, and the cure is
// to reboot them in turn, so blocking would prevent the cure.
//
// [cluster.WarningUnpersisted], which means that a node's disk is lagging, is here for a different
// reason. Blocking on it is unnecessary, because permission is only given once the other nodes have
// written their changes to disk.
var lasting = []cluster.WarningKind{
	cluster.WarningDisk, cluster.WarningMemory, cluster.WarningQuota, cluster.WarningConnections,
	cluster.WarningClock, cluster.WarningEngine, cluster.WarningCompaction, cluster.WarningOpenFiles,
	cluster.WarningCertificate, cluster.WarningUnchecked, cluster.WarningUnpersisted,
}

// Obstacles lists the problems in the cluster's status that keep a node from getting permission to
// shut down.
//
// It doesn't check for other stopping nodes or for missing replicas. Package healing checks both,
// since it can tell which replicas are only missing because of this node's shutdown.
func Obstacles(s cluster.Status, c Caller) []cluster.Unmet {
	s.Stopping, s.Buckets, s.ClientProblems = nil, slices.Clone(s.Buckets), c.excuseClientProblems(s)
	if c.HasBegun {
		s.State = cluster.Idle
	}
	for i, b := range s.Buckets {
		s.Buckets[i] = c.excuse(s, b)
	}
	unmet := slices.Concat(Unmet(s, cluster.Settled), warnings(s))
	return slices.DeleteFunc(unmet, func(u cluster.Unmet) bool { return u.Node == c.Node })
}

// excuse returns a bucket's status without the problems that shouldn't delay the shutdown of
// c.Node, such as the node's own problems, and those that a handover causes.
func (c Caller) excuse(s cluster.Status, b cluster.BucketStatus) cluster.BucketStatus {
	isOnlyOwn := func(p cluster.HealthProblem) bool { return slices.Equal(p.Nodes, []string{c.Node}) }
	b.Problems, b.ProblemDetails = nil, slices.DeleteFunc(slices.Clone(ProblemsOf(b)), isOnlyOwn)
	if b.Comparison != nil {
		b.Comparison = new(*b.Comparison)
		b.Comparison.Unreadable = slices.DeleteFunc(slices.Clone(b.Comparison.Unreadable),
			func(u cluster.UnreadableCopy) bool { return u.Node == c.Node })
	}
	// A handover itself moves vbuckets and leaves replicas briefly out of sync, so ignore the state
	// of the map once it has begun. This is safe, because the handover doesn't end until the copies
	// on all other nodes have caught up.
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

// excuseClientProblems filters the problems that keep new clients from connecting, and returns the
// ones that should still block the shutdown of c.Node.
func (c Caller) excuseClientProblems(s cluster.Status) []cluster.HealthProblem {
	// Rebooting a failed-over node can't make things worse for clients.
	if slices.ContainsFunc(s.Members, func(m cluster.Member) bool { return m.Name == c.Node && m.Membership == cluster.FailedOver }) {
		return nil
	}
	// Ignore every kind of problem that the node has itself, on all nodes. Otherwise, if all
	// certificates expired together, no machine could reboot to get a new one.
	isOwn := map[cluster.ProblemKind]bool{}
	for _, p := range s.ClientProblems {
		isOwn[p.Kind] = isOwn[p.Kind] || slices.Contains(p.Nodes, c.Node)
	}
	return slices.DeleteFunc(slices.Clone(s.ClientProblems), func(p cluster.HealthProblem) bool { return isOwn[p.Kind] })
}

// warnings lists the problems in a status that block permission to stop even if [cluster.Settled]
// holds.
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
