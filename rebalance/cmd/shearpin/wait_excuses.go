package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
)

// A rolling restart or upgrade waits for a settled cluster, but it may itself be the cure for a
// problem. This file removes such problems from a status.

// ignoringFullCaches removes from a status that caches are out of memory, and that their replicas
// lag as a result. Under release 0.7, tombstones fill a cache until an upgrade cures that, and an
// upgrade restarts no engine.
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

// outOfMemoryOn returns the buckets that lack memory on a node, if that is the only reason why the
// node is full. The results point into the argument buckets.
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
	// A manager before 1.3 only names the buckets in the node's reason.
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
