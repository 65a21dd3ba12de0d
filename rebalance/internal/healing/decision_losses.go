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
	// entries for healthy nodes that are waiting to get their vbuckets back.
	HealthySince map[string]time.Time
	// Unrelated is true for a member and a [cluster.PossibleLoss] if the member is known to have
	// nothing to do with that loss. Otherwise its old copies may still hold the writes that the
	// bucket's current copies lack.
	Unrelated map[lossOn]bool
	// Rejoining is the set of members that have been absent from a bucket's map, for example after
	// a failover. They may still hold old copies from before their absence.
	Rejoining map[string]bool
}

// lossOn identifies a member together with a [cluster.PossibleLoss] of writes. The loss is
// identified by its bucket, and by the time when it was found, in Unix nanoseconds.
type lossOn struct {
	node, bucket string
	found        int64
}

// mayHaveWrites reports whether a node's old copies may still hold the writes that are missing
// after a [cluster.PossibleLoss]. If so, the manager neither discards those copies nor removes the
// node.
//
// Any of these facts rules that out:
//
//   - Since the loss, the node has been seen in the map without any changes of its own.
//   - The node's copies of the bucket are gone.
//   - The node has been added back, and the missing writes were made after it was failed over.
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

// observeCopies updates [history.Unrelated] and [history.Rejoining], so that [facts.mayHaveWrites]
// can tell which nodes may hold lost writes. It needs f.Goal, which is only set during a call of
// [Service.Reconcile].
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
					// Judge a new loss only by a status that is recent enough to reflect it. A node
					// that has stayed in the map and has no diverged changes can't have the lost
					// writes.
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

// damageIn returns why a failed-over node can't rejoin a bucket without an operator's decision, or
// nil. Rejoining may discard the node's old copies, which could be the last source of vbuckets or
// writes that the bucket has lost.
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

// damageAfterHandover returns an error if a node that was failed over for a planned stop can't get
// its vbuckets back without an operator's help.
//
// Unlike [facts.damageIn], it lets the node rejoin a bucket that has lost data. The janitor can
// restore lost vbuckets from the node's copies, and keeps those copies that hold lost writes. An
// operator is only needed for a conflict, or if data is still missing afterwards.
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
