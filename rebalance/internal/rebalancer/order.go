package rebalancer

import (
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Kind says what a rebalance is for. Decisions depend on the kind rather than on a request's field
// Who, because callers can put any text in Who, but can't set the kind. The values of Kind are
// written to the store.
type Kind string

const (
	// Rebalance, GracefulFailover and RequestedRebuild are started by an operator.
	Rebalance        Kind = "rebalance"
	GracefulFailover Kind = "graceful_failover"
	RequestedRebuild Kind = "requested_rebuild"
	// KeepCopy repairs vbuckets whose copies are in doubt. An operator chooses the copy to keep,
	// and the other copies are rebuilt from it.
	KeepCopy Kind = "keep_copy"
	// Reconciliation is the rebalance that rebalance.Cluster.Reconcile starts, to move the data to
	// the nodes that its caller has asked for.
	Reconciliation Kind = "reconciliation"
	// Rebuild fills the replica slots that a failover has emptied.
	Rebuild Kind = "rebuild"
	// Return moves vbuckets back to the nodes that had them before a failover, after those nodes
	// were added back automatically.
	Return Kind = "return"
	// Failback moves active vbuckets back to a node that lost them to their replicas without being
	// failed over. That happens, for example, if the node's engine comes back from a crash with
	// less data than the replicas have.
	Failback Kind = "failback"
	// Handover moves the actives of a node that is about to stop to their replicas.
	Handover Kind = "handover"
)

var kinds = map[Kind]struct {
	balances, resumes, yields bool
	// For a rebalance that starts automatically, who is the text in [cluster.Request].Who.
	// Otherwise it is empty.
	who string
}{
	Rebalance:        {balances: true, resumes: true},
	GracefulFailover: {resumes: true},
	RequestedRebuild: {resumes: true},
	KeepCopy:         {resumes: true},
	Reconciliation:   {balances: true},
	Rebuild:          {yields: true, who: catalog.AutomaticOrigin},
	Return:           {balances: true, who: "automatic add-back"},
	Failback:         {yields: true, who: "automatic failback"},
	Handover:         {who: "automatic handover"},
}

// Automatic reports whether the manager starts such a rebalance by itself. An automatic rebalance
// must not apply changes that an operator has prepared, but not yet started.
func (k Kind) Automatic() bool { return kinds[k].who != "" }

// Balances reports whether a rebalance of this kind spreads each bucket's vbuckets evenly over the
// nodes.
func (k Kind) Balances() bool { return kinds[k].balances }

// Resumes reports whether an unfinished rebalance of this kind is picked up again: retried after a
// failure, or continued by the next manager. If not, the manager decides from scratch whether a
// rebalance is still needed, because the situation may have changed.
func (k Kind) Resumes() bool { return kinds[k].resumes }

// Yields reports whether a rebalance of this kind is stopped to make way for a more urgent request,
// such as adding a node back or an operator's rebalance.
func (k Kind) Yields() bool { return kinds[k].yields }

// Rebuilds reports whether the rebalance only builds replicas, on the current servers.
func (k Kind) Rebuilds() bool { return k == Rebuild || k == RequestedRebuild || k == KeepCopy }

// skipsRefused reports whether a rebalance of this kind goes on with the next bucket if one bucket
// has to be left alone to protect its data. These kinds end instead:
//
//   - A graceful failover, because it only works if it covers all buckets.
//   - A [KeepCopy], because each of its stages depends on the previous one.
//   - The automatic kinds, because the manager restarts them for the remaining buckets anyway.
func (k Kind) skipsRefused() bool { return !k.Automatic() && k != KeepCopy && k != GracefulFailover }

// Order returns the [Order] that starts a rebalance of this kind on the given buckets. The kind
// must be one that the manager starts automatically.
func (k Kind) Order(reason string, buckets []string) Order {
	return Order{Kind: k, Who: kinds[k].who, Reason: reason, Buckets: buckets}
}

// Order is a request with options that only the manager itself sets.
type Order struct {
	cluster.Request
	// Kind is required.
	Kind Kind
	// If RefusesExpiry is set, it is an error to rebalance a bucket whose maximum TTL would make
	// new copies expire documents too early: see [bucketWork.checkExpiry].
	RefusesExpiry bool
	// Warning is shown to whoever has requested the rebalance. Like the field of the same name in
	// [cluster.Plan], it warns of consequences such as a bucket that will have too few copies.
	Warning string
	// Graceful lists the nodes that a [GracefulFailover] takes out. Their actives are moved to
	// other nodes before they are failed over.
	Graceful []string
	// Rebuild selects the chains whose missing replicas are recreated. Avoid says where the new
	// replicas must not go.
	Rebuild planner.Rebuild
	Avoid   planner.Avoid
	// Returning and Leaving are only set for a [Return]. Both map a bucket's name to a list of
	// nodes.
	//
	// Returning lists the nodes that rejoin the bucket and get their vbuckets back. Any diverged
	// copies on them are saved and then deleted.
	//
	// Leaving lists the nodes that an operator's unfinished rebalance was emptying. A Return
	// respects that intent, and moves their remaining copies away.
	Returning, Leaving map[string][]string
	// Discard is only set for a [Reconciliation]. It lists the nodes whose diverged copies may be
	// deleted, once their changes have been saved.
	Discard []string
	// Abandoned is also only set for a [Reconciliation]. It lists the nodes that are down, and that
	// the caller no longer wants. Nothing waits for their copies of ephemeral buckets.
	Abandoned []string
	// Failbacks lists, by node and bucket, the replicas to promote to active. It is only set for
	// the kinds [Failback] and [Handover].
	Failbacks []catalog.Failback
	// Chosen says which copies a [KeepCopy] keeps. That kind works on a single bucket, and takes
	// AllowLoss from the [cluster.CopyChoice].
	Chosen Chosen
	// Targets are the maps to move to, by bucket, if an earlier rebalance has already chosen them.
	Targets map[string]vbmap.Map
	// These fields are set if this rebalance retries or continues an earlier one. First is the ID
	// of the original rebalance. Fruitless is how many managers in a row have died or been replaced
	// before they completed a single move. Paused means that the moves had been paused.
	First     string
	Fruitless int
	Paused    bool
}
