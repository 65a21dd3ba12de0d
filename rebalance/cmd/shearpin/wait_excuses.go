package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// A rolling restart or upgrade waits for a settled cluster. But the restart or upgrade may be the
// very cure for a problem that keeps the cluster from settling. The functions in this file remove
// such problems from a status, so that the wait ignores them.

// ignoringFullCaches returns a copy of the status that omits the problems of cache buckets that are
// out of memory, including the replica lag that this causes.
//
// An upgrade must not wait for these problems to go away. Under release 0.7, a cache fills up with
// tombstones, and only the upgrade cures that. Ignoring them is safe, because an upgrade restarts
// no engine.
func ignoringFullCaches(status client.Status) client.Status {
	status.Nodes, status.Buckets = slices.Clone(status.Nodes), slices.Clone(status.Buckets)
	isCache := func(b *rebalance.BucketStatus) bool { return b.Eviction == rebalance.AutoDelete }
	for i := range status.Buckets {
		if b := &status.Buckets[i]; isCache(b) {
			isTombstones := func(p rebalance.HealthProblem) bool { return p.Kind == rebalance.ProblemTombstones }
			b.Problems, b.ProblemDetails = nil, slices.DeleteFunc(slices.Clone(conditions.ProblemsOf(*b)), isTombstones)
		}
	}
	for i, node := range status.Nodes {
		full := outOfMemoryOn(node, status.Buckets)
		if len(full) == 0 || slices.ContainsFunc(full, func(b *rebalance.BucketStatus) bool { return !isCache(b) }) {
			continue
		}
		status.Nodes[i].Problem, status.Nodes[i].Reason = "", ""
		for _, cache := range full {
			cache.Map.OutOfSync, cache.Map.NotDurable = 0, 0
		}
	}
	return status
}

// outOfMemoryOn returns pointers to the buckets that have run out of memory on a node. It returns
// nil if the node isn't reported as full, or if it is full for any other reason, such as its disk.
func outOfMemoryOn(node rebalance.NodeStatus, buckets []rebalance.BucketStatus) (full []*rebalance.BucketStatus) {
	if node.Problem != rebalance.NodeFull {
		return nil
	}
	for i, b := range buckets {
		if slices.Contains(b.OutOfMemory, node.Node) {
			full = append(full, &buckets[i])
		}
	}
	if len(full) > 0 {
		return full
	}
	// Managers before 1.3 don't set OutOfMemory, so look for the buckets' names in the text that
	// explains why the node is full.
	for reason := range strings.SplitSeq(node.Reason, "; ") {
		i := slices.IndexFunc(buckets, func(b rebalance.BucketStatus) bool {
			return strings.HasPrefix(reason, fmt.Sprintf("bucket %q ", b.Name)) && strings.HasSuffix(reason, " memory")
		})
		if i < 0 {
			return nil
		}
		full = append(full, &buckets[i])
	}
	return full
}

// forTurn returns the status to check before the given node is restarted or upgraded. From
// status.ClientProblems, it removes the problems that this node already has, and those of the
// management port.
//
// Other kinds of problems remain, so that a rolling restart stops once it has locked clients out of
// a node.
func forTurn(status client.Status, node string) client.Status {
	isOwn := func(p rebalance.HealthProblem) bool { return !p.IsManagement && slices.Contains(p.Nodes, node) }
	all := status.ClientProblems
	status.ClientProblems = slices.DeleteFunc(slices.Clone(all), func(p rebalance.HealthProblem) bool {
		isShared := slices.ContainsFunc(all, func(own rebalance.HealthProblem) bool { return isOwn(own) && own.Kind == p.Kind })
		// Also remove a problem that other nodes share with this one, or each of them would wait
		// for the others to recover. Bad certificates are the exception: see [checkCertificates].
		return p.IsManagement || isOwn(p) || (isShared && p.Kind != rebalance.ProblemCertificate)
	})
	return status
}

// ignoringStalledDisk returns the status without the problem that the given node has stopped
// writing to disk. The node's latest changes are then only in its memory. So the problem may only
// be ignored if the node hands its vbuckets over to other nodes before its engine stops.
func ignoringStalledDisk(status client.Status, node string) client.Status {
	i := slices.IndexFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == node })
	if i < 0 || status.Nodes[i].Problem != rebalance.NodeNotPersisting {
		return status
	}
	status.Nodes, status.Buckets = slices.Clone(status.Nodes), slices.Clone(status.Buckets)
	status.Nodes[i].Problem = ""
	for j := range status.Buckets {
		counts := &status.Buckets[j].Map
		counts.AwaitingDisk = maps.Clone(counts.AwaitingDisk)
		delete(counts.AwaitingDisk, node)
	}
	return status
}

// ailingNodes returns the nodes with problems that a restart may cure. A rolling restart or upgrade
// takes these nodes first, because their problems would block its work on the other nodes.
func ailingNodes(status client.Status) (nodes []string) {
	for _, p := range status.ClientProblems {
		if !p.IsManagement {
			nodes = lists.Union(nodes, p.Nodes)
		}
	}
	return lists.Union(nodes, notPersisting(status))
}

func notPersisting(status client.Status) (nodes []string) {
	for _, n := range status.Nodes {
		if n.Problem == rebalance.NodeNotPersisting {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// checkCertificates refuses a rolling restart or upgrade while an engine has a bad certificate.
// Replication would stop, because a restart makes it reconnect and verify that certificate.
func checkCertificates(status client.Status, work deploy.Rolling) error {
	var nodes []string
	for _, p := range status.ClientProblems {
		if p.Kind == rebalance.ProblemCertificate && !p.IsManagement {
			nodes = lists.Union(nodes, p.Nodes)
		}
	}
	// A reboot or the operator's command may fix a single node's certificate, since that node is
	// restarted before the others. With two such nodes, one would still be broken after the first
	// restart.
	mayCure := len(nodes) == 1 && (work.Command != "" || work.Reboot)
	if len(nodes) == 0 || mayCure || len(status.Members) == 1 {
		return nil
	}
	return fmt.Errorf("no new connection can verify the engine's certificate on %s, so replication would stop after the first machine. "+
		"Engines load a new certificate without a restart.\n%v", advice.And(nodes), advice.BadCertificates())
}
