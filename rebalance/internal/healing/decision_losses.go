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

// history is the part of the facts that comes from earlier snapshots. Its maps are replaced, and
// never changed.
type history struct {
	// HealthySince has an entry for each healthy node that awaits its return or a failback.
	HealthySince map[string]time.Time
	// Unrelated says, for each reported loss and member, whether the member was seen not to have
	// the lost writes.
	Unrelated map[lossOn]bool
	// Rejoining is the set of members that were absent from a bucket's map, and may still have
	// copies from before they left it.
	Rejoining map[string]bool
}

type lossOn struct {
	node, bucket string
	found        int64
}

// mayHaveWrites reports whether a node's old copies may contain the writes that loss describes. If
// so, no step discards those copies or removes the node.
//
// The node is ruled out if, while the loss was on record, it was in the map without a diverged
// copy. An automatic failover stores that fact, and [facts.observeCopies] notices it for other
// nodes. The node is also ruled out if its copies are gone, or if it has been added back and the
// lost changes were made after its failover.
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

// observeCopies updates f.Unrelated and f.Rejoining from the goal's status.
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
				case n.isInTheWay && n.Agent == "": // the janitor may have seen another node's engine instead
					unrelated[key] = false
				case isKnown:
					unrelated[key] = before || isCompared
				case !b.Checked.IsZero() && !loss.Found.After(f.Goal.Now): // a later loss may be newer than the map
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

// damage returns why a bucket needs an operator, or nil.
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

// damageIn returns why a node's return to a bucket needs an operator, or nil.
func (f *facts) damageIn(p catalog.PendingReturn, doc store.BucketDoc) error {
	mayHave := func(loss cluster.PossibleLoss) bool { return f.mayHaveWrites(p.Node, doc.Name, loss) }
	err := f.damage(doc)
	switch {
	case slices.Contains(p.Without, doc.Name):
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

// damageAfterHandover lets a node that has handed over rejoin a bucket despite losses. The janitor
// then uses its copies for lost vbuckets, and keeps those that have lost writes. Only what is left
// after that needs an operator.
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
