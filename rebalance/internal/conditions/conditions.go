// Package conditions decides from a cluster's status whether the cluster is healthy, balanced or
// settled, and can wait until it is. It also decides whether the status allows a machine to stop.
// Both the library and the command use it.
package conditions

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Unmet returns the reasons why the given conditions don't hold, or nil if they all hold. Settled
// includes Healthy and Balanced, but no condition is checked twice.
func Unmet(s cluster.Status, conditions ...cluster.Condition) (unmet []cluster.Unmet) {
	settled := slices.Contains(conditions, cluster.Settled)
	if settled {
		unmet = unsettled(s)
	}
	if settled || slices.Contains(conditions, cluster.Healthy) {
		unmet = append(unmet, unhealthy(s)...)
	}
	if settled || slices.Contains(conditions, cluster.Balanced) {
		unmet = append(unmet, unbalanced(s)...)
	}
	return unmet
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

func ofNode(node, format string, args ...any) cluster.Unmet {
	return cluster.Unmet{Condition: cluster.Healthy, Node: node, Reason: fmt.Sprintf(format, args...)}
}

func ofBucket(c cluster.Condition, bucket string, vbuckets int, format string, args ...any) cluster.Unmet {
	return cluster.Unmet{Condition: c, Bucket: bucket, VBuckets: vbuckets, Reason: bucket + fmt.Sprintf(format, args...)}
}

// unsettled returns the reasons why [cluster.Settled] doesn't hold, other than those that
// [cluster.Healthy] and [cluster.Balanced] cover. Failed-over nodes are among them, because those
// conditions ignore a node that is no longer in any vbucket map.
func unsettled(s cluster.Status) (unmet []cluster.Unmet) {
	for _, m := range s.Members {
		if m.Membership != cluster.Active {
			unmet = append(unmet, cluster.Unmet{Condition: cluster.Settled, Node: m.Name, Reason: m.Name + " is failed over"})
		}
	}
	for _, name := range s.Stopping {
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Settled, Node: name, Reason: name + " is stopping"})
	}
	if s.Maintenance != nil {
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Settled, Reason: "a maintenance window is open"})
	}
	return unmet
}

// Busy returns the running operation, if any, as an unmet condition.
func Busy(s cluster.Status) []cluster.Unmet {
	if s.State != cluster.Idle {
		return []cluster.Unmet{{Condition: cluster.Balanced, Reason: fmt.Sprintf("the manager is %s", s.State)}}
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
			unmet = append(unmet, ofNode(member.Name, "%s or its agent is not up", member.Name))
		}
	}
	for _, b := range s.Buckets {
		if b.Hold != "" {
			unmet = append(unmet, ofBucket(cluster.Healthy, b.Name, 0, " is held: %s", b.Hold))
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

// unhealthy lists the reasons why the cluster isn't healthy, such as nodes or copies that don't
// work. A failed-over node is ignored, unless it is still in some bucket's map.
func unhealthy(s cluster.Status) (unmet []cluster.Unmet) {
	active := 0
	for _, member := range s.Members {
		if member.Membership == cluster.Active {
			active++
		}
		if member.Membership == cluster.Active || BucketsOn(s, member.Name) != nil {
			unmet = append(unmet, unhealthyNode(s, member.Name)...)
		}
	}
	for _, m := range s.Contested {
		unmet = append(unmet, ofNode(m.Node, "%s", m.Reason))
	}
	for _, node := range slices.Sorted(maps.Keys(s.UsersBehind)) {
		unmet = append(unmet, ofNode(node, "%s has not confirmed the latest user changes: %s", node, s.UsersBehind[node]))
	}
	for _, b := range s.UnknownBuckets {
		reason := advice.UnknownBucket(b.Name, b.Nodes).String()
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Healthy, Bucket: b.Name, Reason: reason})
	}
	for _, p := range s.ClientProblems {
		u := cluster.Unmet{Condition: cluster.Healthy, Kind: p.Kind, Reason: p.Text}
		if len(p.Nodes) == 1 {
			u.Node = p.Nodes[0]
		}
		unmet = append(unmet, u)
	}
	for _, b := range s.Buckets {
		unmet = slices.Concat(unmet, Unserving(s, b), unhealthyCopies(b, active))
	}
	return unmet
}

func unhealthyNode(s cluster.Status, name string) []cluster.Unmet {
	n := cluster.NodeStatus{State: cluster.NodeUnknown}
	if i := slices.IndexFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == name }); i >= 0 {
		n = s.Nodes[i]
	}
	switch {
	case n.State == cluster.NodeUnknown && n.Problem == "":
		return []cluster.Unmet{ofNode(name, "%s has not answered yet", name)}
	case n.State != cluster.NodeUp:
		return []cluster.Unmet{ofNode(name, "%s is %s: %s", name, n.State, n.Reason)}
	case n.Problem != "" && n.Problem != cluster.NodeSlow:
		return []cluster.Unmet{ofNode(name, "%s: %s", name, n.Reason)}
	case n.Agent == nil || n.Agent.State == cluster.AgentConnected:
		return nil
	case n.Agent.Reason == "":
		return []cluster.Unmet{ofNode(name, "%s: its agent is not connected", name)}
	}
	return []cluster.Unmet{ofNode(name, "%s: its agent is not connected: %s", name, n.Agent.Reason)}
}

// unhealthyCopies lists the problems of a bucket, except those that [Unserving] lists. The argument
// nodes is the number of active members.
func unhealthyCopies(b cluster.BucketStatus, nodes int) (unmet []cluster.Unmet) {
	add := func(vbuckets int, format string, args ...any) {
		unmet = append(unmet, ofBucket(cluster.Healthy, b.Name, vbuckets, format, args...))
	}
	switch n := b.Map.Short; {
	case n == 0:
	case b.Replicas < nodes:
		add(n, ": %d vbuckets have too few replicas", n)
	default: // neither waiting nor another rebalance would help
		add(n, ": %d vbuckets have too few replicas: %s need %s, and there are %d",
			n, count(b.Replicas, "replica"), count(b.Replicas+1, "active node"), nodes)
	}
	if n := b.Map.NotDurable; n > 0 {
		add(n, ": %s cannot accept %s, because too few copies are up", count(n, "vbucket"), DurableWrites(b))
	}
	for _, node := range slices.Sorted(maps.Keys(b.Map.AwaitingDisk)) {
		n := b.Map.AwaitingDisk[node]
		add(n, ": %s cannot accept %s until %s has written its replicas to disk", count(n, "vbucket"), DurableWrites(b), node)
	}
	if n := b.Map.OutOfSync; n > 0 {
		add(n, ": %s with a replica that is not in sync; a failover may be refused", count(n, "vbucket"))
	}
	if c := b.Comparison; c != nil && len(c.Unreadable) > 0 {
		n := len(slices.CompactFunc(slices.Clone(c.Unreadable), func(a, b cluster.UnreadableCopy) bool { return a.VB == b.VB }))
		add(n, ": %s with a copy that can't be read from disk", count(n, "vbucket"))
	}
	if n := len(b.Held); n > 0 {
		add(n, ": %d vbuckets are held: %s", n, b.Held[0].Reason)
	}
	for _, problem := range ProblemsOf(b) {
		if problem.Kind != cluster.ProblemHold || b.Hold == "" { // otherwise the hold is already listed
			add(0, ": %s", problem.Text)
			unmet[len(unmet)-1].Kind = problem.Kind
		}
	}
	return unmet
}

// ProblemsOf returns the problems of a bucket, with their kinds and nodes. A status from a manager
// before release 1.3 only has the problems' texts. The results then name no nodes, and only two
// problems get a kind: that the bucket is held, and that it is full of tombstones.
func ProblemsOf(b cluster.BucketStatus) []cluster.HealthProblem {
	if len(b.ProblemDetails) > 0 {
		return b.ProblemDetails
	}
	var problems []cluster.HealthProblem
	for _, text := range b.Problems {
		problem := cluster.HealthProblem{Text: text}
		if text == b.Hold {
			problem.Kind = cluster.ProblemHold
		} else if strings.Contains(text, " fill its memory on ") {
			problem.Kind = cluster.ProblemTombstones
		}
		problems = append(problems, problem)
	}
	return problems
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// Unserving returns the reasons why some or all of a bucket's vbuckets may be unavailable to
// clients.
func Unserving(s cluster.Status, b cluster.BucketStatus) []cluster.Unmet {
	switch n := b.Map.Lost + Unreachable(s, b); {
	case b.Hold != "":
		return []cluster.Unmet{ofBucket(cluster.Healthy, b.Name, 0, " is held: %s", b.Hold)}
	case n > 0:
		return []cluster.Unmet{ofBucket(cluster.Healthy, b.Name, n, ": %d vbuckets have no active", n)}
	case b.Checked.IsZero():
		return []cluster.Unmet{ofBucket(cluster.Healthy, b.Name, 0, " has not been checked yet")}
	}
	return nil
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
		unmet = append(unmet, cluster.Unmet{Condition: cluster.Balanced, Reason: "a failed rebalance will start again"})
	}
	for _, b := range s.Buckets {
		if b.Map.Planning {
			unmet = append(unmet, ofBucket(cluster.Balanced, b.Name, 0, ": the moves are still being calculated"))
		}
		if n := b.Map.Moving; n > 0 {
			unmet = append(unmet, ofBucket(cluster.Balanced, b.Name, n, ": %d vbuckets have to move", n))
		}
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
