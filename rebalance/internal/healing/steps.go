package healing

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The functions in this file carry out steps. They run in goroutines of their own, so that the
// process can keep handling messages.

// take carries out a step, and returns the rebalance that it has started, if any.
func (s *Service) take(ctx context.Context, next *step) (run *orchestrator.Run, err error) {
	order := next.order
	switch {
	case next.kind == returnStep:
		order, err = s.prepareReturn(ctx, next)
	case next.kind == rebuildStep && order.Buckets != nil:
		order, err = s.prepareRebuild(ctx, next)
	case next.kind == handoverStep:
		err = s.prepareHandover(ctx, next)
	case next.kind.evacuates():
		err = s.prepareEvacuation(ctx, next)
	case next.kind == persistStep:
		err = s.awaitDisks(ctx, next)
	case next.kind == leaveStep:
		if !next.hasAwaitedDisks {
			_ = s.awaitDisks(ctx, next) // the error has been logged, and the stop happens anyway
		}
		_, err = s.Orchestrator.AsFailover(ctx, next.nodes, func(ctx context.Context) (any, error) { return nil, s.leave(ctx, next) })
	case !next.kind.isAutomatic():
		run, err = s.command(cluster.WithOrigin(ctx, next.basis.Goal.Origin), next)
	}
	if err == nil && order.Kind.Automatic() {
		run = s.Orchestrator.NewRun()
		// The call isn't cancelled, because the process must learn whether the rebalance has
		// started.
		err = s.Orchestrator.Start(context.WithoutCancel(ctx), run, order)
	}
	if (err != nil && ctx.Err() != nil && next.kind.isAutomatic()) || errors.Is(err, cluster.ErrRebalanceRunning) ||
		errors.Is(err, cluster.ErrFailoverRunning) || errors.Is(err, cluster.ErrMembersChanging) {
		err = errPreempted
	}
	return run, err
}

// recheck gathers the [facts] anew just before a [step] acts. It returns [errPreempted] if they no
// longer allow the step.
func (s *Service) recheck(ctx context.Context, next *step) (*facts, error) {
	f, err := s.gatherFacts(ctx, time.Now(), next.basis.Goal)
	if err != nil {
		return nil, err
	}
	f.history = next.basis.history
	if !f.stillAllows(next) {
		return nil, errPreempted
	}
	return f, nil
}

func (s *Service) prepareRebuild(ctx context.Context, next *step) (order rebalancer.Order, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	order = next.order
	order.Buckets, err = withRoom(named(next.basis.Buckets, order.Buckets), func(docs []store.BucketDoc) error {
		return s.Planner.CheckRebuildRoom(ctx, docs, order.Rebuild, order.Avoid)
	})
	if err == nil {
		_, err = s.recheck(ctx, next)
	}
	return order, err
}

// withRoom returns the names of the buckets to rebuild now. Those are all buckets if the nodes have
// room for all of them. Otherwise it is the first bucket for which there is room by itself. The
// buckets share the disks, so the other buckets are checked again after that bucket has been
// rebuilt.
func withRoom(docs []store.BucketDoc, checkRoom func([]store.BucketDoc) error) ([]string, error) {
	err := checkRoom(docs)
	for i, doc := range docs {
		if err != nil && len(docs) > 1 && checkRoom(docs[i:i+1]) == nil {
			return []string{doc.Name}, nil
		}
	}
	return namesOf(docs), err
}

// bucketError says in which bucket a step has failed.
type bucketError struct {
	error
	bucket string
}

func (e *bucketError) Unwrap() error { return e.error }

// prepareReturn prepares a step that brings failed-over nodes back. If next.nodes[0] is still
// failed over, it adds that node back. It returns the order for the rebalance that gives all of
// next.nodes their vbuckets again.
func (s *Service) prepareReturn(ctx context.Context, next *step) (order rebalancer.Order, err error) {
	if slices.Contains(next.basis.FailedOver, next.nodes[0]) {
		err = s.saveDiverged(ctx, next)
	} else {
		err = s.interrupt(ctx, next)
	}
	if err != nil {
		return order, err
	}
	f, err := s.recheck(ctx, next)
	if err != nil {
		return order, err
	}
	order = f.returnOrder(next.nodes, next.order.Buckets)
	order.Paused = next.order.Paused
	if err := s.Planner.CheckRoom(ctx, order.Request); err != nil {
		return order, err
	}
	_, err = s.recheck(ctx, next)
	return order, err
}

// leftBuckets returns the buckets that the node s.nodes[0] no longer serves, for example after a
// failover. For a [returnStep], it returns only those that the node is about to serve again.
func (f *facts) leftBuckets(s *step) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool {
		if s.kind == returnStep {
			return !slices.Contains(s.order.Returning[doc.Name], s.nodes[0]) || f.AwaitedBy(doc, s.nodes[:1]) != nil
		}
		return catalog.Needs(doc, s.nodes[0])
	})
}

// saveDiverged saves the changes that a failed-over node has, but that the current actives lack.
// The node is the first one that the step names.
//
// For a [returnStep], saveDiverged then adds the node back, without letting any other operation
// change the cluster in between.
func (s *Service) saveDiverged(ctx context.Context, next *step) error {
	name := next.nodes[0]
	// Let the node load its buckets first. That may take long, and no other operation can run
	// during the call of Exclusively below.
	if err := s.load(ctx, name, next.basis.leftBuckets(next)); err != nil {
		return err
	}
	if next.kind == returnStep {
		s.Health.CheckClocks(ctx, "", next.nodes[:1]) // if this fails, the rebalance reads the clock again
		if s.Health.Node(name).WrongClock != 0 {
			return errPreempted
		}
	}
	if err := s.interrupt(ctx, next); err != nil {
		return err
	}
	// Two attempts at this step must never overlap, so we must wait for the callback to finish. The
	// method Exclusively returns early if its context ends, so give it a context that never ends,
	// and cancel the callback directly.
	attempt := ctx
	return s.Orchestrator.Exclusively(context.WithoutCancel(ctx), func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(attempt, cancel)()
		f, err := s.recheck(ctx, next)
		if err != nil {
			return err
		}
		for _, doc := range f.leftBuckets(next) {
			if err := s.Janitor.SaveDiverged(ctx, doc, name); err != nil {
				return &bucketError{err, doc.Name}
			}
		}
		if next.kind != returnStep {
			return nil
		}
		return s.addBack(ctx, next, f.Buckets)
	})
}

// load makes a failed-over node load buckets. They load in parallel, because a warm-up mostly waits
// for the disk. A bucket that fails doesn't interrupt the others, which can return without it.
func (s *Service) load(ctx context.Context, node string, docs []store.BucketDoc) error {
	failures := make([]error, len(docs))
	var loads task.Group
	for i, doc := range docs {
		loads.Go(func() {
			if err := s.Janitor.Load(ctx, node, []store.BucketDoc{doc}); err != nil {
				failures[i] = &bucketError{warmUpError{err}, doc.Name}
			}
		})
	}
	loads.Wait()
	return cmp.Or(failures...)
}

// interrupt stops a running rebalance that is rebuilding replicas or moving actives back, so that
// the failed-over node next.nodes[0] can be added back. The two operations can't run at the same
// time. The node must have loaded its buckets.
func (s *Service) interrupt(ctx context.Context, next *step) error {
	f, err := s.recheck(ctx, next)
	switch {
	case err != nil || !f.Run.Yields():
		return err
	case f.obstacle(next) != nil:
		return errPreempted
	case f.Run != rebalancer.Rebuild:
		return s.Orchestrator.Yield(ctx)
	}
	name := next.nodes[0]
	// Only interrupt the rebuild in favour of this node if its old copies hold at least half of the
	// data to be copied. Otherwise the rebuild is faster, because it uses the disks of all
	// surviving nodes. If several nodes are due back, the threshold is divided by their number.
	hasData := s.Planner.ShareOfRebuild(ctx, f.leftBuckets(next), name) >= 0.5/float64(max(len(f.Returns), 1))
	err = s.edit(ctx, func(h *catalog.Healing) {
		if p := h.Return(name); h.Expects(name) {
			// Each node gets only one chance to stop the rebuild. Otherwise a node that keeps
			// failing to rejoin could keep the rebuild from ever finishing.
			p.AwaitsRebuild = true
			h.SetReturn(p)
			if hasData {
				h.AddReturnStep(name, f.At, "the manager stopped the rebuild, because "+name+" still has its data")
			}
		}
	})
	switch {
	case err == nil && hasData:
		return s.Orchestrator.Yield(ctx)
	case next.kind == returnStep:
		return cmp.Or(err, errPreempted)
	}
	return cmp.Or(err, errRebuilding) // a step that has failed doesn't interrupt again: see offerUrgently
}

// addBack makes the failed-over node next.nodes[0] an active member again.
func (s *Service) addBack(ctx context.Context, next *step, docs []store.BucketDoc) error {
	name := next.nodes[0]
	if err := s.Demoter.DemoteBeforeAddBack(ctx, name, docs); err != nil {
		return err
	}
	if _, err := s.recheck(ctx, next); err != nil {
		return err
	}
	err := s.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		i, err := doc.Known(name)
		if err != nil {
			return err
		}
		doc.AddBack(i)
		recordAddBack(doc, name, next.basis.HealthySince[name], next.basis.At, time.Now())
		return nil
	})
	if err == nil {
		s.Log.With("part", Name).Info("node_added_back", "node", name)
	}
	return err
}

// command carries out a step that [Service.Reconcile] has chosen to bring the cluster closer to the
// wanted list of nodes.
func (s *Service) command(ctx context.Context, next *step) (*orchestrator.Run, error) {
	admin, wanted := s.NodeAdmin, next.basis.Goal.Wanted
	switch next.kind {
	case followStep:
		refused, err := admin.FollowNodes(ctx, wanted)
		if len(refused) == 0 {
			return nil, err
		}
		for _, name := range slices.Sorted(maps.Keys(refused)) {
			err = errors.Join(err, refused[name])
		}
		return nil, refusedAddresses{err, refused}
	case announceStep:
		return nil, admin.Republish(ctx)
	case failoverStep:
		return nil, s.failOverForGoal(ctx, next)
	case rebalanceStep:
		return s.Orchestrator.CheckAndStart(ctx, next.order)
	}
	if next.save != nil {
		if err := s.saveDiverged(ctx, next); err != nil {
			return nil, err
		}
	}
	name := next.nodes[0]
	switch i := slices.IndexFunc(wanted, func(n cluster.Node) bool { return n.Name == name }); next.kind {
	case addStep:
		return nil, admin.AddNode(ctx, wanted[i])
	case editStep:
		edit := cluster.NodeEdit{Group: &wanted[i].Group, Weight: &wanted[i].Weight, External: &wanted[i].External}
		return nil, admin.EditNodes(ctx, map[string]cluster.NodeEdit{name: edit})
	case addBackStep:
		return nil, admin.AddBack(ctx, name, func(*cluster.Member) {})
	}
	return nil, admin.RemoveUnwanted(ctx, name)
}
