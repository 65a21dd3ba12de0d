// Package conditions decides from a cluster's status whether the cluster is healthy, balanced or
// settled, and can wait until it is. It also decides whether the status allows a machine to stop.
// Both the library and the command use it.
package conditions

import (
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Unmet returns the reasons why the given conditions don't hold, or nil if they all hold. Settled
// includes Healthy and Balanced, but no condition is checked twice.
func Unmet(s cluster.Status, conditions ...cluster.Condition) []cluster.Unmet {
	return Stop{}.Obstacles(s, conditions...)
}

// problem is a reason why a condition doesn't hold, with what a [Stop] needs to know to excuse it.
type problem struct {
	cluster.Unmet
	// isOfClients marks an entry of [cluster.Status].ClientProblems. The field isManagement is as
	// in that entry.
	isOfClients, isManagement bool
}

func problems(s cluster.Status, conditions []cluster.Condition) (all []problem) {
	add := func(unmet []cluster.Unmet) {
		for _, u := range unmet {
			all = append(all, problem{Unmet: u})
		}
	}
	settled := slices.Contains(conditions, cluster.Settled)
	if settled {
		add(unsettled(s))
	}
	if settled || slices.Contains(conditions, cluster.Healthy) {
		add(unhealthyMembers(s))
		for _, p := range s.ClientProblems {
			all = append(all, problem{ofNode(p.Kind, onlyOne(p.Nodes), "%s", p.Text), true, p.IsManagement})
		}
		for _, b := range s.Buckets {
			add(slices.Concat(Unserving(s, b), unhealthyCopies(s, b)))
		}
	}
	if settled || slices.Contains(conditions, cluster.Balanced) {
		add(unbalanced(s))
	}
	return all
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

func ofNode(kind cluster.ProblemKind, node, format string, args ...any) cluster.Unmet {
	return cluster.Unmet{Condition: cluster.Healthy, Kind: kind, Node: node, Reason: fmt.Sprintf(format, args...)}
}

func ofBucket(kind cluster.ProblemKind, bucket string, vbuckets int, format string, args ...any) cluster.Unmet {
	u := ofNode(kind, "", "%s%s", bucket, fmt.Sprintf(format, args...))
	u.Bucket, u.VBuckets = bucket, vbuckets
	return u
}

// onlyOne returns the name in a list that names a single node, and otherwise "".
func onlyOne(nodes []string) string {
	if len(nodes) == 0 || slices.Min(nodes) != slices.Max(nodes) {
		return ""
	}
	return nodes[0]
}

// unsettled returns the reasons why [cluster.Settled] doesn't hold, other than those that
// [cluster.Healthy] and [cluster.Balanced] cover. Failed-over nodes are among them, because those
// conditions ignore a node that is no longer in any vbucket map.
func unsettled(s cluster.Status) (unmet []cluster.Unmet) {
	add := func(kind cluster.ProblemKind, node, reason string) {
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Settled, Kind: kind, Node: node, Reason: reason})
	}
	for _, m := range s.Members {
		if m.Membership != cluster.Active {
			add(cluster.ProblemFailedOver, m.Name, m.Name+" is failed over")
		}
	}
	for _, name := range s.Stopping {
		add(cluster.ProblemStopping, name, name+" is stopping")
	}
	if s.Maintenance != nil {
		add(cluster.ProblemMaintenance, "", "a maintenance window is open")
	}
	return unmet
}

// Busy returns the running operation, if any, as an unmet condition.
func Busy(s cluster.Status) []cluster.Unmet {
	if s.State != cluster.Idle {
		return []cluster.Unmet{{Condition: cluster.Balanced, Kind: cluster.ProblemBusy, Reason: fmt.Sprintf("the manager is %s", s.State)}}
	}
	return nil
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
			unmet = append(unmet, ofNode(cluster.ProblemNode, member.Name, "%s or its agent is not up", member.Name))
		}
	}
	for _, b := range s.Buckets {
		if b.Hold != "" {
			unmet = append(unmet, ofBucket(cluster.ProblemHold, b.Name, 0, " is held: %s", b.Hold))
		}
	}
	return unmet
}

// BucketsOn returns the buckets whose maps name a node.
func BucketsOn(s cluster.Status, node string) (buckets []string) {
	for _, b := range s.Buckets {
		if b.Map.Nodes[node] != (cluster.CopyCount{}) {
			buckets = append(buckets, b.Name)
		}
	}
	return buckets
}

// unhealthyMembers lists the problems of the nodes. A failed-over node is ignored, unless it is
// still in some bucket's map.
func unhealthyMembers(s cluster.Status) (unmet []cluster.Unmet) {
	for _, member := range s.Members {
		if member.Membership == cluster.Active || BucketsOn(s, member.Name) != nil {
			unmet = append(unmet, unhealthyNode(statusOf(s, member.Name))...)
		}
	}
	for _, m := range s.Contested {
		unmet = append(unmet, ofNode(cluster.ProblemContested, m.Node, "%s", m.Reason))
	}
	for _, node := range slices.Sorted(maps.Keys(s.UsersBehind)) {
		why := s.UsersBehind[node]
		unmet = append(unmet, ofNode(cluster.ProblemUsers, node, "%s has not confirmed the latest user changes: %s", node, why))
	}
	for _, b := range s.UnknownBuckets {
		reason := advice.UnknownBucket(b.Name, b.Nodes).String()
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Healthy, Kind: cluster.ProblemUnknownBucket, Bucket: b.Name, Reason: reason})
	}
	return unmet
}

func statusOf(s cluster.Status, node string) cluster.NodeStatus {
	if i := slices.IndexFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == node }); i >= 0 {
		return s.Nodes[i]
	}
	return cluster.NodeStatus{Node: node, State: cluster.NodeUnknown}
}

func unhealthyNode(n cluster.NodeStatus) (unmet []cluster.Unmet) {
	add := func(kind cluster.ProblemKind, format string, args ...any) {
		unmet = append(unmet, ofNode(kind, n.Node, "%s%s", n.Node, fmt.Sprintf(format, args...)))
	}
	switch {
	case n.State == cluster.NodeUnknown && n.Problem == "":
		add(cluster.ProblemNode, " has not answered yet")
	case n.State != cluster.NodeUp:
		add(cluster.ProblemNode, " is %s: %s", n.State, n.Reason)
	case n.Problem == cluster.NodeFull:
		add(cluster.ProblemFull, ": %s", n.Reason)
	case n.Problem == cluster.NodeNotPersisting:
		add(cluster.ProblemNotPersisting, ": %s", n.Reason)
	case n.Problem != "" && n.Problem != cluster.NodeSlow:
		add(cluster.ProblemNode, ": %s", n.Reason)
	}
	// A stop may excuse a full or stalled disk, so neither may hide that the agent is missing.
	switch {
	case len(unmet) > 0 && unmet[0].Kind == cluster.ProblemNode:
	case n.Agent == nil || n.Agent.State == cluster.AgentConnected:
	case n.Agent.Reason == "":
		add(cluster.ProblemAgent, ": its agent is not connected")
	default:
		add(cluster.ProblemAgent, ": its agent is not connected: %s", n.Agent.Reason)
	}
	return unmet
}

// unhealthyCopies lists the problems of a bucket, except those that [Unserving] lists.
func unhealthyCopies(s cluster.Status, b cluster.BucketStatus) (unmet []cluster.Unmet) {
	add := func(kind cluster.ProblemKind, node string, vbuckets int, format string, args ...any) {
		u := ofBucket(kind, b.Name, vbuckets, format, args...)
		u.Node = node
		unmet = append(unmet, u)
	}
	nodes := len(slices.DeleteFunc(slices.Clone(s.Members), func(m cluster.Member) bool { return m.Membership != cluster.Active }))
	switch n := b.Map.Short; {
	case n == 0:
	case b.Replicas < nodes:
		add(cluster.ProblemTooFewReplicas, "", n, ": %d vbuckets have too few replicas", n)
	default: // neither waiting nor another rebalance would help
		add(cluster.ProblemTooFewReplicas, "", n, ": %d vbuckets have too few replicas: %s need %s, and there are %d",
			n, printable.Count(b.Replicas, "replica"), printable.Count(b.Replicas+1, "active node"), nodes)
	}
	if n := b.Map.NotDurable; n > 0 {
		add(cluster.ProblemNotDurable, "", n, ": %s cannot accept %s, because too few copies are up",
			printable.Count(n, "vbucket"), DurableWrites(b))
	}
	for _, node := range slices.Sorted(maps.Keys(b.Map.AwaitingDisk)) {
		n := b.Map.AwaitingDisk[node]
		add(cluster.ProblemAwaitingDisk, node, n, ": %s cannot accept %s until %s has written its replicas to disk",
			printable.Count(n, "vbucket"), DurableWrites(b), node)
	}
	if n := b.Map.OutOfSync; n > 0 {
		add(cluster.ProblemOutOfSync, "", n, ": %s with a replica that is not in sync; a failover may be refused",
			printable.Count(n, "vbucket"))
	}
	if c := b.Comparison; c != nil && len(c.Unreadable) > 0 {
		var holders []string
		vbs := map[uint16]bool{}
		for _, u := range c.Unreadable {
			holders, vbs[u.VB] = append(holders, u.Node), true
		}
		n := len(vbs)
		add(cluster.ProblemUnreadable, onlyOne(holders), n, ": %s with a copy that can't be read from disk", printable.Count(n, "vbucket"))
	}
	if n := len(b.Held); n > 0 {
		add(cluster.ProblemHeldVBuckets, "", n, ": %d vbuckets are held: %s", n, b.Held[0].Reason)
	}
	for _, p := range b.ProblemDetails {
		if p.Kind != cluster.ProblemHold || b.Hold == "" { // otherwise the hold is already listed
			add(p.Kind, onlyOne(p.Nodes), 0, ": %s", p.Text)
		}
	}
	return unmet
}

// Unserving returns the reasons why some or all of a bucket's vbuckets may be unavailable to
// clients.
func Unserving(s cluster.Status, b cluster.BucketStatus) (unmet []cluster.Unmet) {
	if b.Hold != "" {
		return []cluster.Unmet{ofBucket(cluster.ProblemHold, b.Name, 0, " is held: %s", b.Hold)}
	}
	if n := b.Map.Lost + Unreachable(s, b); n > 0 {
		unmet = append(unmet, ofBucket(cluster.ProblemNoActive, b.Name, n, ": %d vbuckets have no active", n))
	}
	if b.Checked.IsZero() {
		unmet = append(unmet, ofBucket(cluster.ProblemUnchecked, b.Name, 0, " has not been checked yet"))
	}
	return unmet
}

// Unreachable counts the vbuckets of b whose active copy is dead, or is on a node that
// is not running.
func Unreachable(s cluster.Status, b cluster.BucketStatus) (vbuckets int) {
	for _, n := range s.Nodes {
		if n.Gone() {
			vbuckets += b.Map.Nodes[n.Node].Active
		}
	}
	return vbuckets + b.Map.Dead
}

// unbalanced lists the vbucket moves that are still needed.
func unbalanced(s cluster.Status) []cluster.Unmet {
	unmet := Busy(s)
	if s.Retry != nil {
		unmet = append(unmet, cluster.Unmet{Kind: cluster.ProblemRetry, Reason: "a failed rebalance will start again"})
	}
	for _, b := range s.Buckets {
		if b.Map.Planning {
			unmet = append(unmet, ofBucket(cluster.ProblemMoves, b.Name, 0, ": the moves are still being calculated"))
		}
		if n := b.Map.Moving; n > 0 {
			unmet = append(unmet, ofBucket(cluster.ProblemMoves, b.Name, n, ": %d vbuckets have to move", n))
		}
	}
	for i := range unmet {
		unmet[i].Condition = cluster.Balanced
	}
	return unmet
}

// DurableWrites returns a phrase for messages that describes which writes to b need a majority of
// the copies.
func DurableWrites(b cluster.BucketStatus) string {
	if b.HasMinDurability() {
		return "any writes (the bucket has a minimum durability)"
	}
	return "durable writes"
}
