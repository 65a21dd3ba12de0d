package healing

import (
	"cmp"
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

// facts are a snapshot of the cluster's state, and the input of every decision. Some fields are
// expensive to find out, and are only set when a rule can need them.
type facts struct {
	At       time.Time
	Settings cluster.AutoFailoverSettings
	// Goal is nil unless this snapshot was taken for a call of [Service.Reconcile].
	Goal *goal
	// Members lists all members, whether they are active or failed over.
	//
	// Invariant: each member is in exactly one of the fields Nodes, Away and Out.
	Members []cluster.Node
	// Nodes are the members that buckets may depend on: the active members, and the failed-over
	// members that a bucket is waiting for. A bucket waits for a node if the node's failover has
	// skipped that bucket.
	Nodes []node
	// Away are the failed-over members that the manager will add back automatically, except those
	// that are listed in Nodes because a bucket still depends on them.
	Away []node
	// Out are the failed-over members that the manager won't add back automatically.
	Out []node
	// Marked are the members whose agents report a request to stop the engine. The package calls
	// such a request a mark.
	//
	// A request that is still queued for permission appears only here. The other lists show that
	// member without its request.
	Marked []node
	// Survey has the cluster's status and the state of the other managers and of etcd. It is only
	// set while the leader has to decide whether a node can safely stop, and may be older than the
	// other fields.
	Survey survey
	// HasNewMembers means that the number of the cluster's members, or of etcd's voting members,
	// has changed since these facts were last gathered. It is only set while a node is asking for
	// permission to stop.
	HasNewMembers bool
	// Flapping names the nodes that keep going down through a fault of their own: see [flaps].
	Flapping []string
	// FailedOver names all failed-over members.
	FailedOver []string
	// WithOldCopies names the members that have been added back, but whose old copies of some
	// bucket no rebalance has dealt with yet.
	WithOldCopies []string
	// Unfinished names the nodes whose automatic failover is incomplete. It has begun in some
	// bucket, but the node is still in some of that bucket's chains. The failover of these nodes is
	// tried again.
	Unfinished []string
	// Buckets has the stored documents of all buckets. It is nil if no decision needs them, as in a
	// healthy cluster with nothing to do: see [Service.gatherFacts].
	Buckets []store.BucketDoc
	// Ephemeral names the ephemeral buckets, and MinDurable the buckets with a minimum durability
	// level. They are only needed, and only set, if some engine is known to have exited or a node
	// has asked to stop.
	Ephemeral, MinDurable []string
	// KnowsDamage means that [Service.findDamage] has filled in Conflicts, Losses, Diverged, InSync
	// and Refilling. If it is false, those fields are empty whatever the state of the cluster is.
	KnowsDamage bool
	// Conflicts names the buckets with vbuckets for which an operator has to choose a copy.
	Conflicts []string
	// Losses has, by bucket, the occasions on which durable writes may have been lost.
	Losses map[string][]cluster.PossibleLoss
	// Diverged has, by bucket, the copies that are outside their chains, and have changes that the
	// active lacks.
	Diverged map[string]cluster.Divergence
	// InSync names the buckets whose replicas are all proved to be in sync. That is expensive to
	// find out, so the list stays empty unless a failback or a handover could begin.
	InSync []string
	// Refilling lists, by bucket, the nodes with a replica that is still catching up because it is
	// new or has lost data. It is only filled in under the same conditions as InSync.
	Refilling map[string][]string
	// Findings has the copies that differ or are unreadable. It is read together with Buckets.
	Findings map[string]findings.Bucket
	// Healing is this package's state in the store. It has the work that is still to be done:
	// rebuilding replicas, adding nodes back, and moving actives back. It also lists the nodes that
	// were stopped cleanly, and the recent incidents.
	catalog.Healing
	history
	// Dates translates the times in Healing to this manager's clock.
	Dates dates
	// Saved lists the backups that were made of diverged copies' changes before those copies were
	// deleted.
	Saved []cluster.SavedChanges

	// Fences has the fence that each node's agent has confirmed. It is nil if that is unknown, and
	// the fences then count as on.
	Fences map[string]catalog.Fence

	Maintenance bool
	// Restarting means that a rolling restart of the nodes has begun, and hasn't finished.
	// Replacing means the same for an operation that replaces the cluster's machines.
	Restarting, Replacing bool
	// Held is set if the manager refuses to change some bucket, for example because the store may
	// be out of date. It names the first such bucket, and gives the reason.
	Held error
	// State is the orchestrator's state, and Run the kind of the running rebalance, if any.
	State cluster.State
	Run   rebalancer.Kind
	// Retry is set while a failed rebalance is waiting to be retried. It says which kind of
	// rebalance that is.
	Retry rebalancer.Kind
	// Unsettled means that these facts may be about to change: the safety of a failover is being
	// checked, or changes to the field Healing are still being written to the store. While it is
	// set, the manager starts no step on its own.
	Unsettled bool
	// Evacuates means that a [diskStep] has begun, even if its rebalance hasn't yet.
	Evacuates bool
	// HalfIsEnough means that half of the nodes count as a majority, because etcd elects the leader
	// and so breaks the tie.
	HalfIsEnough bool
	// Frozen is how long a node must be unresponsive before it counts as down.
	Frozen time.Duration
}

// node is the state of one member, as recorded in the [facts].
type node struct {
	health.Node
	// Heard is when the node last answered, if it is up.
	Heard time.Time
	// HasAgent is true if the node has an agent. Connected is true if that agent answers.
	HasAgent, Connected bool
	// Witnesses are the other nodes that confirm that this node's engine is unresponsive. Either
	// they replicate from the engine and hear nothing from it, or their agents have failed to reach
	// it. The field is only set if this node's own agent doesn't answer.
	Witnesses []string
	// BadDisk means that the node's disk has been failing for long enough to count as bad.
	BadDisk bool
	// HadDiskErrors means that the node's disk has failed at some time in the last DiskPeriod.
	HadDiskErrors bool
	// Loading means that the node is failed over and due to be added back, and that its engine is
	// known to be still warming up a bucket.
	Loading bool
	// InRestartWindow means that the node is expected to be restarting: the store has a record that
	// the node is stopping, which was written less than [restartTime] ago. The engine may not have
	// stopped yet, may be off, or may already be back.
	InRestartWindow bool
}

// isSuspect reports whether a node has a problem that a failover would solve. Wrong credentials
// don't count, because they usually affect many nodes at once.
func (n node) isSuspect() bool {
	return n.hasBadDisk() || n.Gone() || n.Starting() || (n.State == cluster.NodeDown && n.Problem == cluster.NodeWarmupOOM)
}

// isDown reports whether a suspect node is confirmed down. If its agent is unresponsive, a witness
// must confirm the outage, because the fault may be in the manager's network.
func (n node) isDown() bool {
	return n.isSuspect() && (n.Problem != cluster.NodeNoAgent || len(n.Witnesses) > 0)
}

// isUnreachable reports whether a node is down, and can't be told to stop serving.
func (n node) isUnreachable() bool {
	return n.Silent() && (!n.Connected || n.Problem == cluster.NodeNoAgent)
}

// isInCrashLoop reports whether the node's engine keeps crashing soon after each start. Its
// downtime then counts from the first of those crashes.
func (n node) isInCrashLoop() bool { return !n.CrashingSince.IsZero() }

func (n node) up() bool { return n.State == cluster.NodeUp && !n.hasBadDisk() }

// hasBadDisk reports whether the node's disk counts as bad. Usually a disk must have been failing
// for part of the setting DiskPeriod. But an engine that has started on a full disk serves no
// clients, so its disk counts as bad at once.
func (n node) hasBadDisk() bool { return n.BadDisk || (n.State == cluster.NodeUp && n.Refuses != "") }

// names returns the names of the nodes in f.Nodes for which the given function returns true.
func (f *facts) names(which func(node) bool) (names []string) {
	for _, n := range f.Nodes {
		if which(n) {
			names = append(names, n.Name)
		}
	}
	return lists.Union(names)
}

// member returns the named node from f.Nodes or f.Away. It returns the zero value for any other
// name, including the nodes in f.Out.
func (f *facts) member(name string) node {
	all := slices.Concat(f.Nodes, f.Away)
	if i := slices.IndexFunc(all, func(n node) bool { return n.Name == name }); i >= 0 {
		return all[i]
	}
	return node{}
}

// marked returns the entry in f.Marked for a node that has asked to stop. It panics if the node
// isn't in that list.
func (f *facts) marked(name string) node {
	return f.Marked[slices.IndexFunc(f.Marked, func(n node) bool { return n.Name == name })]
}

// addedBackNodes returns the nodes that the manager has added back after a failover, but hasn't
// finished moving vbuckets onto.
func (f *facts) addedBackNodes() []string {
	return lists.Exclude(f.names(func(n node) bool { return f.Expects(n.Name) }), f.FailedOver...)
}

// suspects returns the nodes that [facts.hasMajority] counts as down: those with a problem that a
// failover would solve.
//
// Failed-over nodes don't count, even if a bucket still depends on them. They could otherwise cost
// the cluster its majority, without which no bucket can have another automatic failover.
func (f *facts) suspects() []string { return lists.Exclude(f.names(node.isSuspect), f.FailedOver...) }

// rebootedNodes returns the nodes that were failed over for a planned stop, and are healthy again,
// but haven't rejoined their buckets yet.
//
// These nodes count as up, and are exempt from the limit on automatic failovers (max_nodes).
// Otherwise they could block the failover of another node, while that node's outage keeps them from
// rejoining.
func (f *facts) rebootedNodes() (names []string) {
	for _, p := range f.Returns {
		if p.Planned && f.member(p.Node).isHealthy() {
			names = append(names, p.Node)
		}
	}
	return names
}

func (f *facts) countUp() int { return len(lists.Union(f.names(node.up), f.rebootedNodes())) }

// hasMajority reports whether a majority of the nodes is up. If most nodes seem to be down, they
// may be working, and it may be the manager that is cut off from them.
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

// refusal returns why the given nodes must not be failed over, or nil. It queries no node.
func (f *facts) refusal(nodes []string) error {
	if err := f.clusterRefusal(nodes); err != nil {
		return err
	}
	return cmp.Or(f.plan(nodes, nil).refusal(), f.sharedDiskTrouble(nodes))
}

// clusterRefusal returns a cluster-wide reason not to fail over, such as a maintenance window, or
// nil. [facts.refusal] adds the reasons that concern single buckets.
//
// The nodes are only needed to check the limit on automatic failovers (max_nodes). Pass nil for a
// planned stop, to which that limit doesn't apply.
func (f *facts) clusterRefusal(nodes []string) error {
	added := len(f.uncounted(nodes))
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
	case added > 0 && f.Count > 0 && f.Count-len(f.unreleased(f.rebootedNodes()))+added > f.Settings.MaxNodes:
		return refuse(cluster.RefusedMaxNodes, "the count of automatic failovers is %d, and %d more would exceed the limit of %d",
			f.Count, added, f.Settings.MaxNodes)
	case added > f.Settings.MaxNodes:
		return refuse(cluster.RefusedMaxNodes, "%d nodes are down, and at most %d may be failed over", added, f.Settings.MaxNodes)
	}
	return nil
}

// whyBusy returns why a failover has to wait for the orchestrator's running operation, or nil.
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
