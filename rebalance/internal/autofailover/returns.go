package autofailover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// addBackOrigin is the origin of the rebalance after an automatic add-back.
const addBackOrigin = "automatic add-back"

// bringBack saves the diverged changes of nodes[0], adds it back, and starts the rebalance for all of the nodes. It runs outside the mailbox.
func (s *Service) bringBack(ctx context.Context, basis *facts, nodes []string, healthySince time.Time) (err error) {
	defer func() {
		if err != nil && ctx.Err() != nil || errors.Is(err, cluster.ErrRebalanceRunning) || errors.Is(err, cluster.ErrFailoverRunning) ||
			errors.Is(err, cluster.ErrMembersChanging) {
			err = errPreempted
		}
	}()
	name := nodes[0]
	if !slices.Contains(basis.addedBack(), name) {
		if err := s.Janitor.Load(ctx, name, basis.bucketsFor(name)); err != nil {
			return err
		}
		// The orchestrator doesn't cancel the operation when ctx ends. Do that here and wait for it, so that attempts never overlap.
		err := s.Orchestrator.Exclusively(context.WithoutCancel(ctx), func(running context.Context) error {
			running, cancel := context.WithCancel(running)
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			return s.addBack(running, name, healthySince)
		})
		if err != nil {
			return err
		}
	}
	f, err := s.stillReturning(ctx, nodes)
	if err != nil {
		return err
	}
	order := f.returnOrder(nodes)
	if err := s.Planner.CheckRoom(ctx, order.Request); err != nil {
		return err
	}
	if _, err := s.stillReturning(ctx, nodes); err != nil {
		return err
	}
	return s.Orchestrator.Start(context.WithoutCancel(ctx), s.Orchestrator.NewRun(), order) // the caller must learn whether the rebalance has started
}

// stillReturning takes a snapshot, and checks the rules again. The orchestrator checks for itself whether it is busy.
func (s *Service) stillReturning(ctx context.Context, nodes []string) (*facts, error) {
	f, err := s.gatherFacts(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	f.State = cluster.Idle
	for _, name := range nodes {
		if !f.Expects(name) || !addsBack(f.Settings) || f.returnObstacle(f.Return(name)) != nil {
			return nil, errPreempted
		}
	}
	return f, nil
}

// addBack runs while nothing else can change the cluster. The node stays failed over unless all its diverged changes are saved.
func (s *Service) addBack(ctx context.Context, name string, healthySince time.Time) error {
	f, err := s.stillReturning(ctx, []string{name})
	if err != nil {
		return err
	}
	began := time.Now()
	for _, doc := range f.bucketsFor(name) {
		if err := s.Janitor.SaveDiverged(ctx, doc, name); err != nil {
			return err
		}
	}
	if err := s.Orchestrator.Demoter.DemoteBeforeAddBack(ctx, name, f.Buckets); err != nil {
		return err
	}
	if f, err = s.stillReturning(ctx, []string{name}); err != nil {
		return err
	}
	err = s.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		i, err := doc.Known(name)
		if err != nil {
			return err
		}
		doc.Members[i].Membership = cluster.Active
		recordAddBack(doc, name, healthySince, began, f.At)
		return nil
	})
	if err == nil {
		s.Log.With("part", Name).Info("node_added_back", "node", name)
	}
	return err
}

// bucketsFor returns the buckets that a node returns to.
func (f *facts) bucketsFor(name string) []store.BucketDoc {
	order := f.returnOrder([]string{name})
	return slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool { return order.Returning[doc.Name] == nil })
}

// recordAddBack records a node's return in the incident of its failover. began is when the manager started to save the node's diverged changes.
func recordAddBack(doc *catalog.ClusterDocument, name string, healthySince, began, now time.Time) {
	h := &doc.Healing
	h.AddReturnStep(name, healthySince, name+" came back")
	for _, saved := range slices.Backward(doc.Saved) {
		if saved.Node == name && h.Return(name).Precedes(saved.At) {
			h.AddReturnStep(name, saved.At, saved.String())
		}
	}
	h.AddReturnStep(name, now, fmt.Sprintf("the manager added %s back, after it had been well for %v", name, began.Sub(healthySince).Round(time.Second)))
	h.SortReturn(name, healthySince, now)
}

// recordFailedReturn records why an attempt has failed.
func recordFailedReturn(h *catalog.Healing, nodes []string, at time.Time, cause error) {
	for _, name := range nodes {
		h.AddReturnStep(name, at, fmt.Sprintf("the return of %s has failed, and will be tried again: %s", name, strings.TrimPrefix(cause.Error(), "rebalance: ")))
	}
}

// returnEnded updates h after the add-back rebalance for nodes. basis is h as it was before the rebalance. allBuckets means that the rebalance
// covered every bucket.
func returnEnded(h, basis *catalog.Healing, r *cluster.Report, nodes []string, allBuckets bool) {
	// A failover may have been recorded since the rebalance ended.
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(name string) bool {
		return !h.Expects(name) || !h.Return(name).Since.Equal(basis.Return(name).Since)
	})
	switch {
	case len(nodes) == 0, r.Outcome == cluster.Interrupted, errors.As(r.Err, new(*cluster.StoppedByFailover)): // the rebalance will be restarted if it is needed
		return
	case r.Outcome == cluster.Failed:
		recordFailedReturn(h, nodes, r.Ended, r.Err)
		return
	}
	for _, name := range nodes {
		h.EndReturn(name)
	}
	text := "the rebalance was stopped, so the rest is left to the next one"
	if r.Outcome == cluster.Complete {
		h.Count = min(h.Count, len(h.Returns))
		text = fmt.Sprintf("rebalance %s has restored the placement. The count is now %d", r.ID, h.Count)
	}
	if h.Rebuild != nil && basis.Rebuild != nil && h.Rebuild.Since.Equal(basis.Rebuild.Since) && (allBuckets || r.Outcome != cluster.Complete) {
		h.Rebuild = nil
	}
	for _, name := range nodes {
		h.AddReturnStep(name, r.Ended, text)
	}
}

// expectReturns records a pending return for each failed-over node, and adds the nodes to h.Count unless they are counted already.
func expectReturns(h *catalog.Healing, nodes []string, f *facts) {
	h.Count += len(lists.Exclude(nodes, f.addedBack()...))
	for _, name := range nodes {
		var without []string
		var known []time.Time
		for _, saved := range f.Saved {
			if saved.Node == name {
				known = append(known, saved.At)
			}
		}
		for _, doc := range f.Buckets {
			for _, loss := range f.Losses[doc.Name] {
				known = append(known, loss.Found)
			}
			if !catalog.Needs(doc, name) {
				without = append(without, doc.Name)
			}
		}
		if h.Expects(name) {
			without = h.Return(name).Without // the node failed again during its return, before it had rejoined all buckets
		}
		h.ExpectReturn(name, f.At, without, known)
	}
}
