package healing

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The functions in this file update the stored state of healing: the pending rebuild, returns and
// failbacks, and the incidents that describe them.

// recordEnd records the outcome of a [step] that the manager started by itself, such as a rebuild
// of replicas, and updates the work that remains. It isn't called if another operation interrupted
// the step.
//
// The report is nil if the step started no rebalance. The [failure] has the error to record, and
// the state of the backoff.
func recordEnd(h *catalog.Healing, s *step, r *cluster.Report, last failure, now time.Time) {
	hasFailed := r == nil || r.Outcome == cluster.Failed
	switch {
	case s.kind == returnStep && hasFailed:
		h.AddReturnStep(s.nodes[0], now, fmt.Sprintf("the return of %s has failed, and will be tried again: %s",
			s.nodes[0], strings.TrimPrefix(last.cause.Error(), "rebalance: ")))
	case s.kind == returnStep:
		returnEnded(h, s, r)
	case s.kind == failbackStep && !hasFailed:
		endFailbacks(h, s.order.Failbacks)
	case s.kind == rebuildStep && h.Rebuild == nil && !hasFailed && r.Outcome == cluster.Stopped:
		// No automatic rebuild is on record, so the stopped rebuild was started by
		// [Service.Reconcile]. Record that an operator has stopped it, so that Reconcile doesn't
		// start it again.
		h.RebuildCancelled = true
	case s.kind != rebuildStep, h.Rebuild == nil, s.basis.Rebuild == nil, !h.Rebuild.Since.Equal(s.basis.Rebuild.Since):
		// Ignore a step that isn't a rebuild of replicas, or whose rebuild was cancelled or
		// replaced while it ran. The remaining cases all concern h.Rebuild.
	case s.order.Buckets == nil:
		h.EndRebuild(now, s.basis.rebuildResult())
	case r == nil: // the step has failed before its rebalance started, and is retried soon
	case r.Outcome == cluster.Complete: // the next decision finds out whether there is more to build
		h.AddFailoverStep(now, fmt.Sprintf("rebalance %s has built replicas for %s", r.ID, printable.Count(r.Moves, "vbucket")))
		if s.skipsFailed && last.cause != nil {
			h.AddFailoverStep(now, fmt.Sprintf("any replicas that are still missing will be tried again: %v", last.cause))
		}
	case !hasFailed:
		h.RebuildCancelled = true
		h.EndRebuild(now, "the rebuild was stopped, so the replicas are left to the next rebalance")
	default:
		h.Rebuild = &catalog.PendingRebuild{Since: now.UTC().Round(0), Failures: last.rounds}
		h.AddFailoverStep(now, fmt.Sprintf("the rebuild has failed, and will be tried again: %v", r.Err))
	}
}

// returnEnded updates h after the rebalance that gives failed-over nodes their vbuckets back. That
// rebalance must have completed, or have been stopped by an operator.
func returnEnded(h *catalog.Healing, s *step, r *cluster.Report) {
	endFailbacksIn(h, r.Buckets)
	var ended []string
	for _, name := range s.nodes {
		p := h.Return(name)
		left := lists.Keep(namesOf(except(s.basis.Buckets, p.Without)), func(bucket string) bool {
			return !slices.Contains(s.order.Returning[bucket], name)
		})
		switch {
		case !p.Since.Equal(s.basis.Return(name).Since): // a later failover or command has replaced this return
		case r.Outcome == cluster.Complete && left != nil:
			p.Without = lists.Exclude(lists.Union(p.Without, s.order.Buckets), left...)
			h.SetReturn(p)
			h.AddReturnStep(name, r.Ended, fmt.Sprintf("rebalance %s has restored the placement, except in %s", r.ID, advice.Buckets(left)))
		default:
			h.EndReturn(name)
			ended = append(ended, name)
		}
	}
	if ended == nil {
		return
	}
	text := "the rebalance was stopped, so the rest is left to the next one"
	if r.Outcome == cluster.Complete {
		countReturn(h)
		h.RebuildCancelled = false
		text = fmt.Sprintf("rebalance %s has restored the placement%s. The count is now %d", r.ID, exceptInDoubt(r), h.Count)
	}
	if h.Rebuild != nil && s.basis.Rebuild != nil && h.Rebuild.Since.Equal(s.basis.Rebuild.Since) &&
		(len(r.Buckets) >= len(s.basis.Buckets) || r.Outcome != cluster.Complete) {
		h.Rebuild = nil
	}
	for _, name := range ended {
		h.AddReturnStep(name, r.Ended, text)
	}
}

// exceptInDoubt returns a clause to append to the description of a rebalance, of the form ", except
// for 3 vbuckets whose ...". It covers the vbuckets that were skipped because their copies may be
// wrong, and is "" if there are none.
func exceptInDoubt(r *cluster.Report) string {
	skipped := 0
	for _, b := range r.Buckets {
		skipped += len(b.InDoubt)
	}
	if skipped == 0 {
		return ""
	}
	return fmt.Sprintf(", except for %s whose %v", printable.Count(skipped, "vbucket"), cluster.ErrCopiesInDoubt)
}

// recordAddBack adds entries to the timeline of a node's failover: that the node came back, which
// of its changes were saved, and that it was added back. The three times are when the node became
// healthy, when the manager decided to add it back, and the present.
func recordAddBack(doc *catalog.ClusterDocument, name string, healthySince, began, now time.Time) {
	h := &doc.Healing
	h.AddReturnStep(name, healthySince, name+" came back")
	for _, saved := range slices.Backward(doc.Saved) {
		if saved.Node == name && h.Return(name).Precedes(saved.At) {
			h.AddReturnStep(name, saved.At, saved.String())
		}
	}
	text := "the manager added " + name + " back"
	if !h.Return(name).Planned {
		text += fmt.Sprint(", after it had been healthy for ", began.Sub(healthySince).Round(time.Second))
	}
	h.AddReturnStep(name, now, text)
	h.SortReturn(name, healthySince, now)
}

// expectReturns records that the given nodes, which are being failed over, are to be added back
// automatically. It also counts their failovers.
func expectReturns(h *catalog.Healing, nodes []string, p plan, f *facts) {
	countFailover(h, nodes, f)
	for _, name := range nodes {
		if next := f.nextReturn(name, p); p.isHandover || slices.Contains(f.FailedOver, name) { // not a new failure of the node
			h.SetReturn(next)
		} else {
			h.ExpectReturn(next)
		}
	}
}

// nextReturn returns the record that says how a node is to be added back after the failover in the
// plan p: see [catalog.PendingReturn]. The result takes any existing record of the node into
// account. There is one if an earlier failover has skipped some of the node's buckets, or if the
// node has failed again before it had rejoined them all.
func (f *facts) nextReturn(name string, p plan) catalog.PendingReturn {
	before := f.Return(name)
	next := catalog.PendingReturn{Node: name, Since: f.At.UTC().Round(0), Earlier: before.Earlier, Planned: p.isHandover}
	hasActives := slices.ContainsFunc(f.Buckets, func(doc store.BucketDoc) bool { return activesOn(doc, name) != nil })
	// An earlier failover may have left changes on a node that has no actives now.
	next.Evacuated = !hasActives && !f.Expects(name) && !slices.Contains(f.FailedOver, name)
	for _, saved := range f.Saved {
		if saved.Node == name {
			next.Known = append(next.Known, saved.At)
		}
	}
	for _, doc := range f.Buckets {
		part := p.scope[doc.Name]
		leftEarlier := f.Expects(name) && !slices.Contains(before.Without, doc.Name) &&
			(!catalog.Needs(doc, name) || slices.Contains(f.incompleteFailovers(doc), name) || slices.Contains(before.Held, doc.Name))
		leavesNow := catalog.Needs(doc, name) && slices.Contains(part.Nodes, name)
		switch {
		case !leftEarlier && !leavesNow:
			next.Without = append(next.Without, doc.Name)
		case leavesNow && part.Emptied, leftEarlier && slices.Contains(before.Emptied, doc.Name):
			next.Emptied = append(next.Emptied, doc.Name)
		case !leavesNow && slices.Contains(before.Held, doc.Name):
			next.Held = append(next.Held, doc.Name)
		}
		for _, loss := range f.Losses[doc.Name] {
			if (!leftEarlier && len(f.Diverged[doc.Name].On(name)) == 0) || !f.mayHaveWrites(name, doc.Name, loss) {
				next.Known = append(next.Known, loss.Found)
			}
		}
	}
	return next
}

// endFailbacks removes the given failbacks from h. It compares all their fields, so a newer
// failback for the same node is kept.
func endFailbacks(h *catalog.Healing, over []catalog.Failback) {
	h.EndFailbacks(func(p catalog.Failback) bool {
		return slices.ContainsFunc(over, func(other catalog.Failback) bool { return reflect.DeepEqual(p, other) })
	})
}

// endFailbacksIn removes all failbacks of the given buckets. A rebalance has just chosen the
// actives of these buckets, and a failback must not undo that choice.
func endFailbacksIn(h *catalog.Healing, buckets []cluster.BucketReport) {
	for _, b := range buckets {
		h.EndFailbacks(func(p catalog.Failback) bool { return p.Bucket == b.Name })
	}
}

// rebalanceBegan cancels the scheduled work that an operator's rebalance supersedes. It drops each
// [catalog.Failback] of the rebalanced buckets. It also drops the scheduled rebuild of replicas if
// no other bucket needs it.
func rebalanceBegan(h *catalog.Healing, e cluster.RebalanceBegan, docs []store.BucketDoc) {
	h.EndFailbacks(func(p catalog.Failback) bool { return slices.Contains(e.Buckets, p.Bucket) })
	if !slices.ContainsFunc(except(docs, e.Buckets), planner.LacksReplicas) {
		h.EndRebuild(e.At, "an operator has started a rebalance, which replaces the rebuild")
	}
}

// rebalanceEnded updates h after a rebalance that an operator started. If the rebalance has failed
// and left at least one bucket untouched, rebalanceEnded reinstates the rebuild of replicas that it
// had superseded.
//
// The boolean means that the rebalance was meant to balance all buckets, and that all active
// members are up.
func rebalanceEnded(h *catalog.Healing, r *cluster.Report, replaced *catalog.PendingRebuild, isWhole bool) {
	isRefused := r.Moves == 0 || slices.ContainsFunc(r.Buckets, func(b cluster.BucketReport) bool { return b.Moves == 0 })
	if r.Outcome != cluster.Failed {
		// The rebalance has just placed the actives of these buckets where they belong. Drop any
		// [catalog.Failback] that was stored while it ran, so that they aren't moved again.
		endFailbacksIn(h, r.Buckets)
	} else if replaced != nil && h.Rebuild == nil && isRefused {
		h.Rebuild = replaced
		h.AddFailoverStep(r.Ended, "that rebalance has failed before it moved anything in some buckets, so the rebuild goes on")
	}
	if r.Outcome == cluster.Complete && isWhole {
		h.RebuildCancelled = false
	}
	if r.Outcome == cluster.Complete && isWhole && h.Count > 0 {
		h.ResetCount()
		h.AddFailoverStep(r.Ended, "a rebalance is complete, which has reset the count")
	}
}
