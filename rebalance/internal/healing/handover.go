package healing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file carries out the steps of a handover, and sends the leader's answers to the nodes that
// have asked to stop. "One reboot, from start to end" in the package documentation describes the
// steps.

const (
	// stopPollInterval is how often the [facts] are gathered while a node prepares to stop its
	// engine.
	stopPollInterval = 200 * time.Millisecond
	// releaseTimeout limits how long it may take to record in the store that a node is stopping. It
	// also limits each reply to the node's request to stop.
	releaseTimeout = 5 * time.Second
)

// releaseEnded tells the [process] actor that a call of [Service.release] has returned.
type releaseEnded struct {
	progress *stopProgress
	event    stopEvent
}

// serveStops carries out the parts of a [decision] that concern nodes that are stopping their
// engines. It updates the store's list of those nodes, interrupts a rebalance that is in their way,
// and replies to their requests to stop.
func (p *process) serveStops(c *actors.Context, d *decision) {
	begun, over := d.stopChanges()
	isSaving := len(p.edits) > 0 // the queued edits may already have these changes
	if !isSaving && len(begun)+len(over) > 0 {
		p.record(c, func(h *catalog.Healing) {
			for _, name := range begun {
				h.SetStop(name, d.At)
				hasSkippedHandover := handsOver(d.Settings) && d.member(name).Machine.Stop.ID == ""
				if hasSkippedHandover {
					h.AddDeclined(name, d.At, name+" was stopped, and the leader has no request for a handover from it")
				}
			}
			for _, name := range over {
				h.EndStop(name)
			}
		})
	}
	if d.HasNewMembers {
		p.record(c, func(h *catalog.Healing) { h.MembersChanged = d.At.UTC().Round(0) })
	}
	if d.stopsRun() {
		p.Orchestrator.Interrupt(d.Run)
	}
	for _, r := range d.releases {
		progress := p.memory.stops[r.node.Name]
		progress.handleRelease(r, d.At)
		c.Go(func(ctx context.Context) any {
			err := p.release(ctx, d.facts, r)
			isWorthRepeating := r.node.Connected && d.At.Before(r.node.Machine.Stop.Deadline)
			if err != nil && isWorthRepeating {
				return releaseEnded{progress, answerFailed}
			}
			return releaseEnded{progress, answerEnded}
		})
	}
	for name, progress := range p.memory.stops {
		a := handover.Answer{ID: progress.id, Moved: progress.moved}
		if why := d.queued[name]; why != nil {
			progress.err, a.Queued = why, why.Error()
		}
		isInterimAnswerDue := progress.phase != stopReleased && d.At.Sub(progress.answered) >= pollInterval
		if isInterimAnswerDue {
			progress.answered = d.At
			c.Go(func(ctx context.Context) any {
				_ = p.answer(ctx, name, a) // the answer is repeated every second, and the caller reports it if none arrives
				return nil
			})
		}
	}
}

func (s *Service) answer(ctx context.Context, node string, a handover.Answer) error {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	return s.Agents.AnswerStop(ctx, node, a)
}

// release sends the final reply to a node that has asked to stop its engine, after recording the
// outcome in the store. It only returns an error if the reply couldn't be delivered.
func (s *Service) release(ctx context.Context, f *facts, r release) error {
	log := s.Log.With("part", Name, "node", r.node.Name)
	a := handover.Answer{ID: r.node.Machine.Stop.ID, Final: true, IsExpendable: r.problem == nil && f.isExpendable(r.node.Name)}
	a.CannotFlush = r.node.cannotFlush() || (a.IsExpendable && s.hasFullDisk(ctx, f, r.node))
	if r.problem != nil {
		a.Problem = r.problem.Error()
	}
	if err := s.recordStop(ctx, r, f.At); err != nil {
		log.Warn("stop_not_recorded", "err", err)
		// If the store couldn't record that the node is stopping, the next leader might let another
		// node stop at the same time, so refuse permission. If the node has merely announced its
		// stop, there is nothing to refuse.
		grantsPermission := r.problem == nil && r.node.asksPermission()
		if grantsPermission && errors.Is(err, errTurnNotStored) {
			a.Problem = fmt.Sprintf("%s must not stop now: %v. %s", r.node.Name, err, repairFirst)
		}
	}
	// The stop may leave a single node, and no leader to disarm its fence.
	announcing, cancel := context.WithTimeout(ctx, max(f.timeLeft(r.node), releaseTime)/4)
	defer cancel()
	s.Fences.Announce(announcing)
	if err := s.answer(ctx, r.node.Name, a); err != nil {
		log.Warn("stop_not_answered", "err", err)
		return err
	}
	log.Info("stop_released", "problem", a.Problem)
	return nil
}

// errTurnNotStored means that the store couldn't record that a node is stopping. The next leader
// then wouldn't know of this stop, and might permit another one at the same time.
var errTurnNotStored = errors.New("its turn could not be stored")

// recordStop updates the store before the leader sends its final reply to a node's request to stop.
// It records:
//
//   - whether the node still counts as stopping;
//   - a [cluster.Incident], if the reply reports a problem;
//   - the failover log branch of every copy: see [Service.recordBranches].
func (s *Service) recordStop(ctx context.Context, r release, at time.Time) error {
	n, timeout := r.node, releaseTimeout
	// The stopping node only waits for our answer until its deadline. If that deadline can still be
	// met, shorten the timeout, so that a slow store doesn't make us miss it.
	if left := n.Machine.Stop.Deadline.Sub(at); left > releaseTime/2 {
		timeout = min(timeout, left-releaseTime/4)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := s.edit(ctx, func(h *catalog.Healing) { r.record(h, at) })
	if err != nil {
		err = fmt.Errorf("%w: %w", errTurnNotStored, err)
	}
	isRefusedPermission := n.asksPermission() && r.turn != turnKept
	if isRefusedPermission { // the engine won't stop, so its branches aren't needed
		return err
	}
	return errors.Join(err, s.recordBranches(ctx))
}

// recordBranches polls all copies before a planned stop, and stores the newest entry of each copy's
// failover log. If that entry is still the newest after the restart, the engine stopped cleanly and
// lost nothing. The last regular poll won't do, because moves may have created or deleted copies
// since.
//
// If a rebalance was interrupted, recordBranches also runs a repair of the buckets.
func (s *Service) recordBranches(ctx context.Context) error {
	docs, err := s.Buckets.List(ctx)
	if err != nil {
		return err
	}
	var polls task.ErrGroup
	for _, doc := range docs {
		polls.Go(func() error { return s.Repairer.Watch(ctx, doc) })
	}
	err = polls.Wait()
	wasInterrupted := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return doc.Target != nil })
	mayRepair := s.Snapshot().State == cluster.Idle && !s.Maintenance.On()
	if wasInterrupted && mayRepair { // the repair needs all nodes, so it must run before the engine stops
		_, failed := s.Orchestrator.Repair(ctx)
		err = errors.Join(err, failed)
	}
	return err
}

// prepareHandover runs before the first move of a handover. It records in the store that the node
// is stopping. It also stores a [catalog.Failback] with the node's actives, so that the node gets
// them back later.
func (s *Service) prepareHandover(ctx context.Context, next *step) error {
	name := next.nodes[0]
	return s.edit(ctx, func(h *catalog.Healing) {
		h.SetStop(name, next.basis.At)
		for _, doc := range named(next.basis.Buckets, next.order.Buckets) {
			h.AddFailback(catalog.Failback{Node: name, Bucket: doc.Name, VBuckets: activesOn(doc, name)})
		}
	})
}

// awaitDisks waits until a stopping node can leave its buckets without endangering durable writes.
// For a [persistStep], it also waits until the copies on all other nodes have persisted every
// acknowledged write. It does the same if the node can't flush, because its engine will then be
// killed. It gives up shortly before the node's deadline for stopping.
//
// The buckets are awaited in parallel, so that their disk writes overlap.
func (s *Service) awaitDisks(ctx context.Context, next *step) error {
	f, name := next.basis, next.nodes[0]
	left := max(f.timeLeft(f.marked(name))-windDownTime/2, releaseTime)
	ctx, cancel := context.WithTimeoutCause(ctx, left, errNoTime)
	defer cancel()
	var waits task.ErrGroup
	for _, doc := range f.Buckets {
		willLeave := catalog.Needs(doc, name) && f.leaveObstacle(name, doc) == nil
		if willLeave {
			waits.Go(func() error { return s.Janitor.AwaitInherited(ctx, doc, next.nodes) })
		}
		if next.kind == persistStep || f.member(name).cannotFlush() {
			waits.Go(func() error { return s.Janitor.AwaitPersisted(ctx, doc, name) })
		}
	}
	return waits.Wait()
}

// leave performs the failover of a node that is about to stop. The failover only covers the buckets
// in which the node has no actives left. The caller must ensure that no other operation is running.
func (s *Service) leave(ctx context.Context, next *step) error {
	f, err := s.recheck(ctx, next)
	if err != nil {
		return err
	}
	name := next.nodes[0]
	a := &attempt{nodes: next.nodes, basis: *f, seen: []cluster.IncidentStep{{At: f.At, Text: name + " is stopping, and has handed over"}}}
	obstacles := f.leaveObstacles(name)
	p := f.plan(a.nodes, obstacles)
	if err := cmp.Or(f.clusterRefusal(nil), p.refusal()); err != nil {
		return err
	}
	refused, err := s.check(ctx, a, p, false)
	maps.Copy(obstacles, refused)
	p = f.plan(a.nodes, obstacles)
	if err := cmp.Or(err, p.refusal()); err != nil {
		return err
	}
	staysInABucket := len(p.waiting) > 0
	if staysInABucket && f.member(name).asksPermission() { // the call would be refused after a partial failover
		return p.waiting
	}
	p.isHandover = true
	report, err := s.Failovers.Execute(ctx, a.request(p), p.scope, func(h *catalog.Healing) {
		h.SetStop(name, f.At)
		recordFailover(h, p, a.seen, f)
	})
	if err != nil {
		return err
	}
	return report.Err
}
