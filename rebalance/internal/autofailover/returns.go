package autofailover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// addBackOrigin is the origin of the rebalance after an automatic add-back.
const addBackOrigin = "automatic add-back"

// bucketError says in which bucket a node's return has failed.
type bucketError struct {
	error
	bucket string
}

func (e *bucketError) Unwrap() error { return e.error }

// bringBack saves the diverged changes of nodes[0], adds it back, and starts the rebalance for all
// of the nodes. It runs outside the mailbox.
func (s *Service) bringBack(ctx context.Context, basis *facts, nodes, buckets []string, healthySince time.Time) (err error) {
	defer func() {
		if err != nil && ctx.Err() != nil || errors.Is(err, cluster.ErrRebalanceRunning) || errors.Is(err, cluster.ErrFailoverRunning) ||
			errors.Is(err, cluster.ErrMembersChanging) {
			err = errPreempted
		}
	}()
	name, planned := nodes[0], basis.returnOrder(nodes, buckets)
	isOut := !slices.Contains(basis.addedBackNodes(), name)
	if isOut {
		for _, doc := range basis.bucketsFor(name, planned) {
			if err := s.Janitor.Load(ctx, name, []store.BucketDoc{doc}); err != nil {
				return &bucketError{err, doc.Name}
			}
		}
	}
	if err := s.stopRebuild(ctx, name, basis.bucketsFor(name, planned)); err != nil {
		return err
	}
	if isOut {
		// The orchestrator doesn't cancel the operation when ctx ends. Cancel it here and wait for
		// it to finish, so that attempts never overlap.
		err := s.Orchestrator.Exclusively(context.WithoutCancel(ctx), func(running context.Context) error {
			running, cancel := context.WithCancel(running)
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			return s.addBack(running, nodes, planned, healthySince)
		})
		if err != nil {
			return err
		}
	}
	f, err := s.stillReturning(ctx, nodes, planned)
	if err != nil {
		return err
	}
	order := f.returnOrder(nodes, buckets)
	if err := s.Planner.CheckRoom(ctx, order.Request); err != nil {
		return err
	}
	if _, err := s.stillReturning(ctx, nodes, planned); err != nil {
		return err
	}
	// the caller must learn whether the rebalance has started
	return s.Orchestrator.Start(context.WithoutCancel(ctx), s.Orchestrator.NewRun(), order)
}

// stopRebuild stops a running rebuild in favour of adding back the named node, which has loaded its
// buckets. It only does so if the node still has at least half of its share of the missing data;
// otherwise the rebuild is faster, because it uses the disks of all surviving nodes. Each node gets
// one chance, so that failing add-backs can't keep interrupting the rebuild.
func (s *Service) stopRebuild(ctx context.Context, name string, loaded []store.BucketDoc) error {
	f, err := s.gatherFacts(ctx, time.Now())
	if err != nil || !f.Rebuilding {
		return err
	}
	if !addsBack(f.Settings) || !f.Expects(name) || f.returnObstacle(f.Return(name)) != nil {
		return errPreempted
	}
	hasData := s.Planner.ShareOfRebuild(ctx, named(f.Buckets, namesOf(loaded)), name) >= 0.5/float64(len(f.Returns))
	err = s.edit(ctx, func(h *catalog.Healing) {
		if p := h.Return(name); h.Expects(name) {
			p.AwaitsRebuild = true
			h.SetReturn(p)
		}
		if hasData {
			h.AddReturnStep(name, f.At, "the manager stopped the rebuild, because "+name+" still has its data")
		}
	})
	if err != nil || !hasData {
		return cmp.Or(err, errPreempted)
	}
	return s.Orchestrator.Yield(ctx)
}

// stillReturning takes a snapshot, and checks the rules again. The orchestrator checks for itself
// whether it is busy.
func (s *Service) stillReturning(ctx context.Context, nodes []string, planned rebalancer.Order) (*facts, error) {
	f, err := s.gatherFacts(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	f.State = cluster.Idle
	if !addsBack(f.Settings) || len(lists.Keep(nodes, f.Expects)) < len(nodes) || f.returnObstacle(f.Return(nodes[0])) != nil ||
		!reflect.DeepEqual(f.returnOrder(nodes, planned.Buckets).Returning, planned.Returning) {
		return nil, errPreempted
	}
	return f, nil
}

// addBack adds nodes[0] back, while nothing else can change the cluster. The node stays failed over
// unless its diverged changes in the planned buckets are saved.
func (s *Service) addBack(ctx context.Context, nodes []string, planned rebalancer.Order, healthySince time.Time) error {
	f, err := s.stillReturning(ctx, nodes, planned)
	if err != nil {
		return err
	}
	name, began := nodes[0], time.Now()
	for _, doc := range f.bucketsFor(name, planned) {
		if err := s.Janitor.SaveDiverged(ctx, doc, name); err != nil {
			return &bucketError{err, doc.Name}
		}
	}
	if err := s.Orchestrator.Demoter.DemoteBeforeAddBack(ctx, name, f.Buckets); err != nil {
		return err
	}
	if f, err = s.stillReturning(ctx, nodes, planned); err != nil {
		return err
	}
	err = s.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		i, err := doc.Known(name)
		if err != nil {
			return err
		}
		doc.AddBack(i)
		recordAddBack(doc, name, healthySince, began, f.At)
		return nil
	})
	if err == nil {
		s.Log.With("part", Name).Info("node_added_back", "node", name)
	}
	return err
}

// bucketsFor returns the buckets that the named node has left, and that it rejoins in the rebalance
// described by order.
func (f *facts) bucketsFor(name string, order rebalancer.Order) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool {
		return !slices.Contains(order.Returning[doc.Name], name) || f.AwaitedBy(doc, []string{name}) != nil
	})
}

// recordAddBack records a node's return in the incident of its failover. began is when the manager
// started to save the node's diverged changes.
func recordAddBack(doc *catalog.ClusterDocument, name string, healthySince, began, now time.Time) {
	h := &doc.Healing
	h.AddReturnStep(name, healthySince, name+" came back")
	for _, saved := range slices.Backward(doc.Saved) {
		if saved.Node == name && h.Return(name).Precedes(saved.At) {
			h.AddReturnStep(name, saved.At, saved.String())
		}
	}
	h.AddReturnStep(name, now, fmt.Sprintf("the manager added %s back, after it had been healthy for %v",
		name, began.Sub(healthySince).Round(time.Second)))
	h.SortReturn(name, healthySince, now)
}

// recordFailedReturn records why an attempt has failed.
func recordFailedReturn(h *catalog.Healing, nodes []string, at time.Time, cause error) {
	for _, name := range nodes {
		h.AddReturnStep(name, at, fmt.Sprintf("the return of %s has failed, and will be tried again: %s",
			name, strings.TrimPrefix(cause.Error(), "rebalance: ")))
	}
}

// returnEnded updates h after the add-back rebalance for nodes. basis is h as it was before the
// rebalance. allBuckets means that the rebalance covered every bucket. left has the buckets that
// each node has yet to rejoin.
func returnEnded(h, basis *catalog.Healing, r *cluster.Report, nodes []string, left map[string][]string, allBuckets bool) {
	// A failover may have been recorded since the rebalance ended.
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(name string) bool {
		return !h.Expects(name) || !h.Return(name).Since.Equal(basis.Return(name).Since)
	})
	switch {
	case len(nodes) == 0, hasYielded(r): // the rebalance will be restarted if it is needed
		return
	case r.Outcome == cluster.Failed:
		recordFailedReturn(h, nodes, r.Ended, r.Err)
		return
	}
	partly := lists.Keep(nodes, func(name string) bool { return r.Outcome == cluster.Complete && len(left[name]) > 0 })
	for _, name := range partly {
		p := h.Return(name)
		for _, b := range r.Buckets {
			p.Without = lists.Exclude(lists.Union(p.Without, []string{b.Name}), left[name]...)
		}
		h.SetReturn(p)
		h.AddReturnStep(name, r.Ended,
			fmt.Sprintf("rebalance %s has restored the placement, except in %s", r.ID, advice.Buckets(left[name])))
	}
	nodes = lists.Exclude(nodes, partly...)
	for _, name := range nodes {
		h.EndReturn(name)
	}
	text := "the rebalance was stopped, so the rest is left to the next one"
	if r.Outcome == cluster.Complete {
		h.Count = min(h.Count, len(h.Returns))
		text = fmt.Sprintf("rebalance %s has restored the placement. The count is now %d", r.ID, h.Count)
	}
	if h.Rebuild != nil && basis.Rebuild != nil && h.Rebuild.Since.Equal(basis.Rebuild.Since) &&
		(allBuckets || r.Outcome != cluster.Complete) {
		h.Rebuild = nil
	}
	for _, name := range nodes {
		h.AddReturnStep(name, r.Ended, text)
	}
}

// expectReturns records a pending return for each failed-over node, and adds the nodes to h.Count
// unless they are counted already.
func expectReturns(h *catalog.Healing, nodes []string, p plan, f *facts) {
	h.Count += len(lists.Exclude(nodes, lists.Union(f.FailedOver, f.addedBackNodes())...))
	for _, name := range nodes {
		if next := f.nextReturn(name, p); slices.Contains(f.FailedOver, name) { // only waiting buckets were left
			h.SetReturn(next)
		} else {
			h.ExpectReturn(next)
		}
	}
}

// nextReturn returns a node's pending return after a failover. The node may have one already, if
// buckets have waited for it, or if it has failed again before rejoining all of them.
func (f *facts) nextReturn(name string, p plan) catalog.PendingReturn {
	before := f.Return(name)
	next := catalog.PendingReturn{Node: name, Since: f.At.UTC().Round(0), Earlier: before.Earlier}
	for _, saved := range f.Saved {
		if saved.Node == name {
			next.Known = append(next.Known, saved.At)
		}
	}
	for _, doc := range f.Buckets {
		part := p.scope[doc.Name]
		leftEarlier := f.Expects(name) && !slices.Contains(before.Without, doc.Name) &&
			(!catalog.Needs(doc, name) || slices.Contains(f.incompleteFailovers(doc), name))
		leavesNow := catalog.Needs(doc, name) && slices.Contains(part.Nodes, name)
		switch {
		case !leftEarlier && !leavesNow:
			next.Without = append(next.Without, doc.Name)
		case leavesNow && part.Emptied, leftEarlier && slices.Contains(before.Emptied, doc.Name):
			next.Emptied = append(next.Emptied, doc.Name)
		}
		for _, loss := range f.Losses[doc.Name] {
			if !leftEarlier || !f.mayHaveWrites(before, loss) {
				next.Known = append(next.Known, loss.Found)
			}
		}
	}
	return next
}
