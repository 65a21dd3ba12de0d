package healing

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// facts are a snapshot of the cluster's state.
type facts struct {
	At       time.Time
	Settings cluster.AutoFailoverSettings
	// Goal is nil unless Reconcile has been called for this snapshot.
	Goal    *goal
	Members []cluster.Node
	// Nodes are the active members, and the failed-over members that a bucket is waiting for.
	Nodes []node
	// Away are the other members whose return is pending, and Out the rest.
	Away, Out []node
	// Marked are the members whose agents have announced a clean stop, or ask for permission.
	Marked []node
	// Survey is only set while a stop needs a verdict. HasNewMembers means that the members or the
	// voters have changed since the last snapshot, during a call for permission.
	Survey        survey
	HasNewMembers bool
	// FailedOver names all failed-over members.
	FailedOver []string
	// Unfinished are nodes whose automatic failover has begun in a bucket, but left some of its
	// vbuckets as they were.
	Unfinished []string
	// Buckets is nil while the cluster is healthy, nothing is pending, and there is no goal.
	Buckets []store.BucketDoc
	// Ephemeral names the ephemeral buckets, and MinDurable those with a minimum durability. They
	// are only set while an engine has exited, or a node is marked.
	Ephemeral, MinDurable []string
	// Conflicts are the buckets with vbuckets that an operator has to decide on, and Losses records
	// when each bucket may have lost durable writes. Both are only set if KnowsDamage is: while a
	// return or failback is pending, a node is marked, or a failover begins.
	KnowsDamage bool
	Conflicts   []string
	Losses      map[string][]cluster.PossibleLoss
	// InSync are the buckets whose replicas are all proved to be in sync. That is expensive to find
	// out, so it stays empty unless a failback or a handover could begin. Diverged has each
	// bucket's diverged copies, and is set with Conflicts.
	InSync   []string
	Diverged map[string]cluster.Divergence
	// Refilling has, by bucket, the nodes with replicas that have lost data. It is set with InSync.
	Refilling map[string][]string
	// Findings has the copies that differ or are unreadable. It is read together with Buckets.
	Findings map[string]findings.Bucket
	catalog.Healing
	history
	Dates dates
	Saved []cluster.SavedChanges

	Maintenance bool
	// Restarting means that a rolling restart is unfinished, and Replacing that a replacement is.
	Restarting, Replacing bool
	// Held is why a bucket is held, or nil.
	Held error
	// State is the orchestrator's state, and Run the kind of the running rebalance, if any.
	State cluster.State
	Run   rebalancer.Kind
	// Retry is the kind of the failed rebalance that is waiting to be retried, if any.
	Retry rebalancer.Kind
	// Unsettled means that a failover is being checked, or that Healing is being stored.
	Unsettled bool
	// HalfIsEnough means that half of the nodes count as a majority, because etcd elects the leader
	// and so breaks the tie.
	HalfIsEnough bool
	// Frozen is how long a node must be unresponsive before it counts as down.
	Frozen time.Duration
}

// node is the state of one member in a snapshot.
type node struct {
	health.Node
	// Heard is when the node last answered, if it is up.
	Heard time.Time
	// HasAgent means that the node has an agent, and Connected that the agent answers.
	HasAgent, Connected bool
	// Witnesses are the other nodes whose agents confirm that this node's engine is unresponsive.
	// It is only set if this node's own agent doesn't answer.
	Witnesses []string
	// BadDisk means that the node's disk has been failing for long enough to count as bad.
	BadDisk bool
	// Loading means that the node is failed over, and has been loading a bucket for some time.
	Loading bool
	// InRestartWindow means that a clean stop was stored less than [restartTime] ago. The engine
	// may still be up.
	InRestartWindow bool
	// HasOldAgent means that the agent can't announce a stop.
	HasOldAgent bool
}

// isSuspect reports whether a node has a problem that a failover would solve. Wrong credentials
// don't count: they affect many nodes at once.
func (n node) isSuspect() bool {
	return n.hasBadDisk() || n.Gone() || n.Starting() || (n.State == cluster.NodeDown && n.Problem == cluster.NodeWarmupOOM)
}

// isDown reports whether a suspect node is confirmed down. If its agent is unresponsive, a witness
// must confirm the outage, because the fault may be in the manager's network.
func (n node) isDown() bool {
	return n.isSuspect() && (n.Problem != cluster.NodeNoAgent || len(n.Witnesses) > 0)
}

// isInCrashLoop reports whether the node's engine keeps crashing soon after each start. Its
// downtime then counts from the first of those crashes.
func (n node) isInCrashLoop() bool { return !n.CrashingSince.IsZero() }

func (n node) up() bool { return n.State == cluster.NodeUp && !n.hasBadDisk() }

// hasBadDisk reports whether the node's disk counts as bad. An engine that has started on a full
// disk serves no clients, so its disk counts at once, without waiting for disk_period.
func (n node) hasBadDisk() bool { return n.BadDisk || (n.State == cluster.NodeUp && n.Refuses != "") }

func (f *facts) names(which func(node) bool) (names []string) {
	for _, n := range f.Nodes {
		if which(n) {
			names = append(names, n.Name)
		}
	}
	return lists.Union(names)
}

// member returns an active or a failed-over member.
func (f *facts) member(name string) node {
	all := slices.Concat(f.Nodes, f.Away)
	if i := slices.IndexFunc(all, func(n node) bool { return n.Name == name }); i >= 0 {
		return all[i]
	}
	return node{}
}

// marked returns a member of f.Marked.
func (f *facts) marked(name string) node {
	return f.Marked[slices.IndexFunc(f.Marked, func(n node) bool { return n.Name == name })]
}

// addedBackNodes returns the nodes that were added back automatically, but not rebalanced in yet.
// They still count towards max_nodes.
func (f *facts) addedBackNodes() []string {
	return lists.Exclude(f.names(func(n node) bool { return f.Expects(n.Name) }), f.FailedOver...)
}

// suspects returns the suspect nodes that count against the majority. Failed-over nodes are
// excluded; otherwise one bucket that waits for such a node could prevent the next failover in all
// other buckets.
func (f *facts) suspects() []string { return lists.Exclude(f.names(node.isSuspect), f.FailedOver...) }

// rebootedNodes returns the nodes that have handed over, and are healthy again. They can't return
// while another node is down, so they must not prevent its failover.
func (f *facts) rebootedNodes() (names []string) {
	for _, p := range f.Returns {
		if p.Planned && f.member(p.Node).isHealthy() {
			names = append(names, p.Node)
		}
	}
	return names
}

func (f *facts) countUp() int { return len(lists.Union(f.names(node.up), f.rebootedNodes())) }

// hasMajority reports whether enough nodes are up. Otherwise it may be the manager that is cut off.
func (f *facts) hasMajority() bool {
	up, down := f.countUp(), len(f.suspects())
	return up > down || (up == down && f.HalfIsEnough)
}

// refusal is why nodes are not failed over.
type refusal struct {
	kind   cluster.AutoFailoverRefusal
	reason string
}

func (r *refusal) Error() string { return r.reason }

func refuse(kind cluster.AutoFailoverRefusal, format string, args ...any) error {
	return &refusal{kind, fmt.Sprintf(format, args...)}
}

// kindOf classifies the error from a check.
func kindOf(err error) cluster.AutoFailoverRefusal {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.kind
	}
	return cluster.RefusalOf(err)
}

// refusal returns why nodes must not be failed over, or nil. It only uses the snapshot.
func (f *facts) refusal(nodes []string) error {
	if err := f.clusterRefusal(nodes); err != nil {
		return err
	}
	return f.plan(nodes, nil).refusal()
}

// clusterRefusal is the part of [facts.refusal] that concerns all buckets. Only nodes count
// towards max_nodes, so a handover passes none.
func (f *facts) clusterRefusal(nodes []string) error {
	added := len(lists.Exclude(nodes, lists.Union(f.FailedOver, f.addedBackNodes())...))
	switch {
	case f.Maintenance:
		return refuse(cluster.RefusedMaintenance, "a maintenance window is open")
	case f.Held != nil:
		return refuse(cluster.RefusedHeld, "%v", f.Held)
	case slices.ContainsFunc(f.Nodes, func(n node) bool { return !n.HasAgent }):
		return refuse(cluster.RefusedOther, "%v", settings.ErrNoWitness)
	case !f.hasMajority():
		return refuse(cluster.RefusedNoMajority, "%d nodes are down and %d are up, so the manager may be cut off",
			len(f.suspects()), f.countUp())
	case added > 0 && f.Count > 0 && f.Count-len(f.rebootedNodes())+added > f.Settings.MaxNodes:
		return refuse(cluster.RefusedMaxNodes, "the count of automatic failovers is %d, and %d more would exceed the limit of %d",
			f.Count, added, f.Settings.MaxNodes)
	case added > f.Settings.MaxNodes:
		return refuse(cluster.RefusedMaxNodes, "%d nodes are down, and at most %d may be failed over", added, f.Settings.MaxNodes)
	}
	return nil
}

// whyBusy returns why a failover has to wait for the orchestrator.
func (f *facts) whyBusy() error {
	switch {
	case f.State == cluster.FailingOver:
		return refuse(cluster.RefusedBusy, "another failover is running")
	case f.State == cluster.ChangingMembers:
		return refuse(cluster.RefusedBusy, "the members are being changed")
	case (f.State == cluster.Rebalancing || f.State == cluster.Paused) && !f.Run.Automatic() && !*f.Settings.StopRebalance:
		return refuse(cluster.RefusedBusy, "a rebalance is running, and stop_rebalance is off")
	}
	return nil
}
