package healing

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// rebuildYields is how long a rebuild is put off, once it is due, if a node is about to be added
// back. Waiting pays because that node only has to catch up, whereas a rebuild copies whole
// vbuckets.
const rebuildYields = time.Minute

var errReturnIsFaster = errors.New("adding it back is faster than rebuilding its replicas")

// rebuildAt returns when the manager is due to rebuild the missing replicas automatically, or the
// zero time if no such rebuild is scheduled.
func (f *facts) rebuildAt() time.Time {
	switch {
	case f.Rebuild == nil || f.Settings.Mode != cluster.AutoFailoverOn || f.Settings.RebuildAfter == cluster.Never:
		return time.Time{}
	case f.Rebuild.Planned:
		return f.Dates.of(f.Rebuild.Since).Add(max(f.Settings.RebuildAfter.Duration(), restartTime))
	case f.Rebuild.Failures > 0:
		return f.Dates.of(f.Rebuild.Since).Add(rebuildStep.backoff(f.Rebuild.Failures))
	}
	return f.Dates.of(f.Rebuild.Since).Add(f.Settings.RebuildAfter.Duration())
}

// refusesRebuild says how the operator has ruled out a rebuild, or returns "".
func (f *facts) refusesRebuild() string {
	switch {
	case f.Settings.RebuildAfter == cluster.Never:
		return "RebuildAfter is Never"
	case f.RebuildCancelled && f.Rebuild == nil:
		return "the rebuild was cancelled"
	}
	return ""
}

// wantsRebuild reports whether missing replicas should be built now on the buckets' remaining
// nodes. There are two reasons to do so:
//
//   - A failover or a repair has scheduled a rebuild, and its delay has passed.
//   - [Service.Reconcile] is running. It first waits to learn whether a full rebalance is needed,
//     since that would restore the replicas anyway.
func (d *decision) wantsRebuild() bool {
	switch at := d.rebuildAt(); {
	case d.Run == rebalancer.Rebuild, d.refusesRebuild() != "":
		return false
	case !at.IsZero():
		// Wait until the scheduled rebuild is due. After a failed attempt by this manager, the
		// backoff in d.memory replaces the schedule.
		return !d.At.Before(at) || d.memory.failures[subject{kind: rebuildStep}].cause != nil
	}
	return d.pursuesGoal() && !slices.ContainsFunc(d.Goal.Buckets, func(b cluster.BucketStatus) bool { return b.Map.Planning })
}

// offerRebuild proposes a [step] that builds the next batch of missing replicas. Once there is
// nothing left to build, it proposes an empty step, whose completion marks the stored rebuild as
// finished.
func (d *decision) offerRebuild() {
	if !d.wantsRebuild() {
		return
	}
	free, blocked := unobstructed(d.Buckets, d.rebuildObstacle)
	d.rebuildBlocked = blocked
	if blocked == nil && d.awaitsStop {
		d.rebuildBlocked = errors.New("a node is stopping")
	}
	s := d.memory.nextAttempt(subject{kind: rebuildStep}, func(failed round) *step {
		return d.rebuildOf(except(free, failed.buckets), failed.copies)
	})
	for _, doc := range d.Buckets {
		switch {
		case len(d.incompleteFailovers(doc)) == 0 && !canFill(doc): // the bucket has nothing to wait for
		case !slices.Contains(namesOf(free), doc.Name):
			d.waits[doc.Name] = d.rebuildObstacle(doc)
		case s != nil:
			d.waits[doc.Name] = d.memory.failures[s.subject()].cause
		case d.findingsObstacle(doc) != nil:
			d.waits[doc.Name] = d.findingsObstacle(doc)
		default:
			d.waits[doc.Name] = fmt.Errorf("the missing replicas can only go to nodes that are full or have a failing disk: %s",
				strings.Join(d.fullNodes(doc), ", "))
		}
	}
	if s != nil {
		d.offer(s)
	} else if d.Rebuild != nil && blocked == nil && len(d.waits) == 0 {
		d.offer(&step{kind: rebuildStep, skipsFailed: true})
	}
}

// canFill reports whether a bucket has an empty replica slot, and enough nodes to fill it.
func canFill(doc store.BucketDoc) bool {
	nodes := len(lists.Union(doc.Servers, doc.Map.Nodes()))
	return slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return len(c.Members()) > 0 && len(c.Members()) < min(len(c), nodes) })
}

func (f *facts) fullNodes(doc store.BucketDoc) []string {
	return f.names(func(n node) bool { return n.IsFullFor(doc.Name) || n.Problem == cluster.NodeDiskFailing })
}

// unbuildable returns the replicas that could fill a bucket's empty slots, but must not be built.
// Building one would either copy from an unreadable active, or overwrite an old copy that may be
// the correct one.
func (f *facts) unbuildable(doc store.BucketDoc) (copies []planner.Copy) {
	found := f.Findings[doc.Name]
	for _, vb := range found.Open() {
		chain := doc.Map[vb]
		for _, node := range lists.Exclude(doc.Servers, chain...) {
			if len(chain.Members()) < len(chain) && !found[vb].MayBuild(node, chain) {
				copies = append(copies, planner.Copy{Bucket: doc.Name, VB: vb, Node: node})
			}
		}
	}
	return copies
}

// findingsObstacle returns an error that names the vbuckets whose missing replicas must not be
// built, because their existing copies differ or are unreadable. It returns nil if there are none.
func (f *facts) findingsObstacle(doc store.BucketDoc) error {
	var vbs []uint16
	for _, c := range f.unbuildable(doc) {
		vbs = append(vbs, c.VB)
	}
	return f.Findings[doc.Name].Refusal(doc, slices.Compact(vbs))
}

// rebuildOf returns the next [step] in rebuilding the replicas of the given buckets, or nil if no
// replica can be built. Chains that are too short for durable writes come first. The last argument
// lists copies to avoid, because building them has failed before.
func (f *facts) rebuildOf(docs []store.BucketDoc, failed []planner.Copy) *step {
	order := rebalancer.Rebuild.Order("to rebuild the replicas", nil)
	order.Avoid = planner.Avoid{Nodes: map[string][]string{}, Copies: failed, Leaving: f.Leaving.Emptying()}
	if f.Rebuild == nil {
		order.Who = f.Goal.Origin.Who
		order.Avoid.Leaving = f.Goal.names(func(m member) bool { return !m.isWanted })
	}
	for _, doc := range docs {
		order.Avoid.Nodes[doc.Name] = f.fullNodes(doc)
		order.Avoid.Copies = slices.Concat(order.Avoid.Copies, f.unbuildable(doc))
	}
	docs = slices.DeleteFunc(docs, func(doc store.BucketDoc) bool { return !canFill(doc) })
	order.Rebuild, order.Buckets = planner.NextRebuild(docs, f.Members, order.Avoid)
	if order.Buckets == nil {
		return nil
	}
	return &step{kind: rebuildStep, order: order}
}

// rebuildObstacle returns why a bucket's rebuild has to wait, or nil.
func (d *decision) rebuildObstacle(doc store.BucketDoc) error {
	waitUntil := cmp.Or(d.rebuildAt(), d.At).Add(rebuildYields)
	for _, r := range d.returns {
		switch {
		case r.step == nil || !slices.Contains(r.step.order.Returning[doc.Name], r.Node):
			// The node isn't about to rejoin this bucket, so there is no reason to wait for it.
		case d.member(r.Node).Loading && (d.Rebuild == nil || d.At.After(waitUntil)):
			// Don't hold up the rebuild for this node: it is still loading its data, which may take
			// hours.
		case r.Running, r.Obstacle == "" && !r.At.After(waitUntil):
			return fmt.Errorf("%s is back, and %w", r.Node, errReturnIsFaster)
		}
	}
	err := cmp.Or(d.obstacle(&step{kind: rebuildStep}), d.bucketObstacle(doc))
	if err == nil && d.Rebuild == nil && d.Goal.needsRepair(doc) {
		return errors.New("it has to be repaired first")
	}
	return err
}

// rebuildWait returns why the pending rebuild hasn't started although it is due, or nil.
func (d *decision) rebuildWait() error {
	if d.Rebuild == nil || d.At.Before(d.rebuildAt()) {
		return nil
	}
	for _, doc := range d.Buckets {
		if err := d.waits[doc.Name]; err != nil {
			return err
		}
	}
	return d.rebuildBlocked
}

// rebuildWaitsFor says why the pending rebuild hasn't started although it is due, or returns "".
func (d *decision) rebuildWaitsFor() string {
	if err := d.rebuildWait(); err != nil {
		return err.Error()
	}
	return ""
}
