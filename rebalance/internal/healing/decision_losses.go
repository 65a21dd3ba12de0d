package healing

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// history is the part of the facts that is carried over from earlier snapshots. Snapshots share its
// maps, so a map is replaced instead of being changed.
type history struct {
	// HealthySince says since when a node has been healthy without interruption. It only has
	// entries for the healthy nodes that await a return or a failback.
	HealthySince map[string]time.Time
	// Unrelated is keyed by a member and a reported loss of writes. An entry is true if the manager
	// has seen that the member doesn't have the lost writes. If the entry is false or missing, the
	// member may have those writes.
	Unrelated map[lossOn]bool
	// Rejoining is the set of members that have been absent from a bucket's map, for example after
	// a failover. They may still hold old copies from before their absence.
	Rejoining map[string]bool
}

// lossOn identifies a member together with a loss. A loss is identified by its bucket, and by the
// time when it was found, in Unix nanoseconds.
type lossOn struct {
	node, bucket string
	found        int64
}

// mayHaveWrites reports whether writes that a bucket has lost may survive in a node's old copies.
// If they may, the manager neither discards those copies nor removes the node.
//
// The result is true unless one of the following is known:
//
//   - At some time after the loss was recorded, the node was in the map and held no changes that
//     the other copies lacked. (An automatic failover records this in the node's
//     [catalog.PendingReturn]. For other nodes, [facts.observeCopies] detects it.)
//   - The node's copies of the bucket are gone.
//   - The node has been added back, and the lost writes were made after it was failed over.
func (f *facts) mayHaveWrites(name, bucket string, loss cluster.PossibleLoss) bool {
	switch p := f.Return(name); {
	case f.Unrelated[lossOn{name, bucket, loss.Found.UnixNano()}]:
		return false
	case !f.Expects(name), slices.Contains(p.Without, bucket):
		return true
	case slices.Contains(p.Emptied, bucket), !p.Precedes(loss.Found):
		return false
	default:
		return slices.Contains(f.FailedOver, name) || !loss.Since.After(f.Dates.of(p.Since))
	}
}

// observeCopies uses the cluster's status to update two sets:
//
//   - f.Unrelated, the members that can't have the writes that a bucket has lost.
//   - f.Rejoining, the members that may still hold copies from before they left a bucket's map.
//
// The status comes from f.Goal, which is only set during a call of [Service.Reconcile].
func (f *facts) observeCopies() {
	unrelated, rejoining := map[lossOn]bool{}, map[string]bool{}
	for _, n := range f.Goal.members {
		for _, b := range f.Goal.Buckets {
			isInMap := n.isActive && b.Map.Nodes[n.Name] != (cluster.CopyCount{})
			isClean := isInMap && len(b.KeptChanges.On(n.Name)) == 0
			isCompared := isClean && n.isUp() && f.Goal.State == cluster.Idle && !b.Checked.IsZero() && len(b.Problems)+len(b.Held) == 0
			if !isInMap || (f.Rejoining[n.Name] && !isCompared) {
				rejoining[n.Name] = true
			}
			for _, loss := range b.Losses {
				key := lossOn{n.Name, b.Name, loss.Found.UnixNano()}
				switch before, isKnown := f.Unrelated[key]; {
				case n.isInTheWay && n.Agent == "": // the engine that was seen at its address may be another node's
					unrelated[key] = false
				case isKnown:
					unrelated[key] = before || isCompared
				case !b.Checked.IsZero() && !loss.Found.After(f.Goal.Now):
					// This is the first time that we see this loss. Judge the node by the status
					// only if the loss was found before the status was read. Otherwise the status
					// may show the map from before the loss, so leave the question to the next
					// status.
					unrelated[key] = isClean && !rejoining[n.Name]
				}
			}
		}
	}
	f.Unrelated = unrelated
	f.Rejoining = rejoining
}

// missingWrites describes writes that the cluster may lack and a node may have, or returns "".
func (f *facts) missingWrites(node string) string {
	for _, b := range f.Goal.Buckets {
		if b.Map.Lost > 0 {
			return fmt.Sprintf("vbuckets of %q are lost", b.Name)
		}
		for _, loss := range b.Losses {
			if f.mayHaveWrites(node, b.Name, loss) {
				return fmt.Sprintf("in bucket %q, %s", b.Name, loss)
			}
		}
	}
	return ""
}

var errDamageUnread = errors.New("the state of the copies has not been read")

// damage returns an error if a bucket has vbuckets that are lost or in conflict, which only an
// operator can resolve. It also returns an error if the state of the copies hasn't been read.
func (f *facts) damage(doc store.BucketDoc) error {
	if slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == vbmap.Undefined }) {
		return fmt.Errorf("vbuckets of %q are lost", doc.Name)
	}
	return f.conflictIn(doc)
}

func (f *facts) conflictIn(doc store.BucketDoc) error {
	switch {
	case !f.KnowsDamage:
		return errDamageUnread
	case slices.Contains(f.Conflicts, doc.Name):
		return fmt.Errorf("vbuckets of %q are in conflict", doc.Name)
	}
	return nil
}

// damageIn returns why a failed-over node can't get its vbuckets of a bucket back without an
// operator's decision, or nil. For example, the bucket may have lost vbuckets, or may have lost
// writes that the node still has.
func (f *facts) damageIn(p catalog.PendingReturn, doc store.BucketDoc) error {
	mayHave := func(loss cluster.PossibleLoss) bool { return f.mayHaveWrites(p.Node, doc.Name, loss) }
	err := f.damage(doc)
	switch {
	case slices.Contains(p.Without, doc.Name): // the node isn't rejoining this bucket, so none of its copies is discarded
	case p.Planned:
		err = f.damageAfterHandover(p.Node, doc)
	case err == nil && slices.ContainsFunc(f.Losses[doc.Name], mayHave):
		err = fmt.Errorf("durable writes to %q may have been lost, "+
			"and the node may have some that would not be saved with its diverged changes", doc.Name)
	}
	if err == nil && slices.Contains(f.incompleteFailovers(doc), p.Node) {
		return fmt.Errorf("the failover of %s is not complete", p.Node)
	}
	return err
}

// damageAfterHandover returns why a node needs an operator's decision to get its vbuckets of a
// bucket back, or nil. It is the variant of [facts.damageIn] for a node that was failed over for a
// planned stop.
//
// Lost vbuckets and lost writes don't keep such a node from rejoining the bucket, because its
// copies may hold the lost data. Once it has rejoined, the janitor restores lost vbuckets from
// those copies, and preserves any of them that hold lost writes. An operator is only needed if data
// is still missing after that.
func (f *facts) damageAfterHandover(name string, doc store.BucketDoc) error {
	if !catalog.Needs(doc, name) {
		return f.conflictIn(doc)
	}
	for _, kept := range f.Diverged[doc.Name].On(name) {
		concerns := func(loss cluster.PossibleLoss) bool { return slices.Contains(loss.VBuckets, kept.VB) }
		if slices.ContainsFunc(f.Losses[doc.Name], concerns) {
			return fmt.Errorf("the node has writes to %q that the other copies have lost", doc.Name)
		}
	}
	return f.damage(doc)
}
