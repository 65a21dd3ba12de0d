package healing

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store"
)

// forWanted wraps an entry of [priorities], so that the entry only offers steps while there is a
// goal to pursue.
func forWanted(offer func(*decision)) func(*decision) {
	return func(d *decision) {
		if d.pursuesGoal() {
			offer(d)
		}
	}
}

// pursuesGoal reports whether a call of [Service.Reconcile] is in progress, and may act on these
// [facts].
//
// Reconcile plans from a status that it read earlier. It may not act if the orchestrator's state
// has changed since, or if a running operation could be changing the membership.
func (f *facts) pursuesGoal() bool {
	return f.Goal != nil && f.Goal.State == f.State && (f.State == cluster.Idle || f.Run.Yields())
}

// offerUrgently is like [decision.offer], but lets the [step] interrupt a rebalance that is
// rebuilding replicas or moving actives back.
//
// A retry of a failed step may not interrupt, or that rebalance might never finish. The exception
// is a retry after a [warmUpError], which occurs before anything is interrupted.
func (d *decision) offerUrgently(s *step) {
	cause := d.memory.failures[s.subject()].cause
	s.interrupts = cause == nil || errors.As(cause, new(warmUpError))
	d.offer(s)
}

func (d *decision) offerAddresses() {
	answersAtNewAddress := func(m member) bool { return m.hasNewAddress() && d.Goal.Silent[m.Name] == nil }
	switch moved := d.Goal.names(answersAtNewAddress); {
	case d.Goal.has(func(m member) bool { return answersAtNewAddress(m) && !m.isUp() }):
		d.offerUrgently(&step{kind: followStep, nodes: moved, ignoresMaintenance: true})
	case moved != nil:
		d.offer(&step{kind: followStep, nodes: moved})
	}
	if d.Goal.Unannounced {
		d.offer(&step{kind: announceStep, ignoresMaintenance: true})
	}
}

func (d *decision) offerFailover() {
	if lost := d.Goal.names(d.needsFailover); lost != nil {
		d.offerUrgently(&step{kind: failoverStep, nodes: lost})
	}
}

// needsFailover reports whether [Service.Reconcile] has to fail m over. The main cases are a member
// whose machine has been replaced, and a departing member that can't leave normally. A member that
// should stay and is merely down is left to automatic failover.
func (d *decision) needsFailover(m member) bool {
	mayHelp := func(err error) bool {
		return !errors.Is(err, cluster.ErrStopped) && !errors.Is(err, cluster.ErrCopiesInDoubt) &&
			!errors.As(err, new(*cluster.NoRoomError))
	}
	switch {
	case !m.isActive && !m.isNeeded:
		return false
	case m.isWanted:
		awaits := func(doc store.BucketDoc) bool { return d.AwaitedBy(doc, []string{m.Name}) != nil }
		isUnfinished := !m.isActive && !d.isReturning(m) && !slices.ContainsFunc(d.Buckets, awaits)
		return d.isReplaced(m) || (isUnfinished && m.isDead())
	case !m.isNeeded:
		// The node should leave, and no bucket depends on it. If its removal has failed, or would
		// discard writes that the cluster has lost, fail it over instead. The cluster can't count
		// as balanced while the node is an active member.
		return d.missingWrites(m.Name) != "" || d.memory.hasFailed(removeStep, mayHelp)
	}
	return m.isDead() || (m.hasBadDisk() && (!m.isActive || d.memory.hasFailed(rebalanceStep, mayHelp)))
}

// refusedAddresses says why nodes could not be given their wanted addresses.
type refusedAddresses struct {
	error
	byNode map[string]error
}

// isReplaced reports whether a member's machine has been replaced by one that lacks the member's
// data. That is the case if the member's old engine is gone, and a different engine answers at the
// new address that the caller of [Service.Reconcile] has given it.
func (d *decision) isReplaced(m member) bool {
	isAnotherEngine := d.memory.hasFailed(followStep, func(err error) bool {
		refused, _ := errors.AsType[refusedAddresses](err)
		why := refused.byNode[m.Name]
		return errors.As(why, new(*cluster.AnotherEngineError)) || errors.As(why, new(*cluster.SameEngineError))
	})
	// The member only counts as replaced if its old engine is gone. If its old address has been
	// given to another node, an answer from there may come from that node, so assume that the old
	// engine is gone.
	//
	// The exception is a new address that belongs to another member with data, because the caller
	// may have mixed up the addresses of two working nodes.
	return isAnotherEngine && (m.isDead() || (m.isInTheWay && problems.BucketsOn(d.Goal.Status, d.Goal.memberAt(m.wanted.Addr)) == nil))
}

// isReturning reports whether the manager is about to add m back by itself.
func (d *decision) isReturning(m member) bool {
	return slices.ContainsFunc(d.returns, func(r plannedReturn) bool {
		return r.Node == m.Name && (r.Obstacle == "" || (r.step != nil && d.Run.Yields()))
	})
}

// offerMembers adds to d the membership changes that [Service.Reconcile] needs: updating members'
// settings, adding new nodes, and adding failed-over nodes back.
//
// An unresponsive node isn't added, because one more down node could cost the cluster the majority
// that automatic failover requires.
func (d *decision) offerMembers() {
	for _, name := range d.Goal.names(member.hasNewSettings) {
		d.offer(&step{kind: editStep, nodes: []string{name}})
	}
	for _, node := range d.Goal.missing() {
		if other := d.Goal.memberAt(node.Addr); other != "" {
			d.waitf("%s can't be added while %s has its address", node.Name, other)
		} else if d.Goal.Silent[node.Name] == nil {
			d.offer(&step{kind: addStep, nodes: []string{node.Name}})
		}
	}
	for _, m := range d.Goal.members {
		switch {
		case m.isActive, !m.isWanted && !m.isNeeded:
			// There is no need to add back a member that is already active, or one that is leaving
			// and has no vbuckets left to move away.
		case m.hasNewAddress(), !m.isUp():
			d.waitf("%s is failed over, and has not come back", m.Name)
		case m.isWanted && (m.hasBadDisk() || m.health.Problem == cluster.NodeFlapping || m.health.Problem == cluster.NodeWrongClock):
			d.waitf("%s stays failed over: %s", m.Name, m.health.Reason)
		case m.isWanted && d.isReturning(m):
			d.waitf("%s will be added back automatically", m.Name)
		case m.isNeeded, !d.mayDiscard(m): // the cluster may need its copies, and adding it back deletes none
			d.offer(&step{kind: addBackStep, nodes: []string{m.Name}})
		default:
			d.offerUrgently(&step{kind: addBackStep, nodes: []string{m.Name}, save: []string{m.Name}})
		}
	}
}

// mayDiscard reports whether the old copies of a rejoining member may be backed up and then
// deleted. Copies that could hold writes that the cluster has lost must stay in place, even with a
// backup.
func (d *decision) mayDiscard(m member) bool {
	return d.Rejoining[m.Name] && d.missingWrites(m.Name) == ""
}

// offerRebalance proposes a rebalance if one is needed to put the data on the nodes that were
// passed to [Service.Reconcile].
func (d *decision) offerRebalance() {
	g := d.Goal
	if g.has(func(m member) bool { return m.isNeeded && !m.isUsable() }) || slices.ContainsFunc(g.Buckets, isBlocked) {
		return
	}
	isReady := func(m member) bool { return m.isUsable() && m.Node == m.wanted && !d.isReturning(m) }
	isPending := func(m member) bool { return (m.isWanted && !isReady(m)) || (!m.isWanted && m.isActive && !m.isNeeded) }
	needed := g.names(func(m member) bool { return m.isNeeded })
	present := g.names(func(m member) bool { return m.isNeeded || isReady(m) })
	keep := g.names(func(m member) bool { return m.isWanted })
	leaving := lists.Exclude(needed, keep...)
	dropsReplicas := len(g.Wanted) < len(needed) && slices.ContainsFunc(g.Buckets, g.isTooSmallFor)
	offer := func(keep, remove []string) {
		s := &step{kind: rebalanceStep, nodes: keep, save: g.names(func(m member) bool { return m.isActive && d.mayDiscard(m) })}
		s.order = rebalancer.Order{Kind: rebalancer.Reconciliation, Keep: keep, Remove: remove, Discard: s.save}
		s.order.Abandoned = g.names(func(m member) bool { return !m.isWanted && m.isDead() })
		d.offer(s)
	}
	switch inTheWay := lists.Intersect(leaving, g.names(func(m member) bool { return m.isInTheWay })); {
	case dropsReplicas: // judgeGoal asks the operator to accept fewer replicas
	case len(inTheWay) > 0 && len(present) == 1:
		d.waitf("no other node can take the data of %s", inTheWay[0])
	case len(inTheWay) > 0: // a wanted node can only join once the member at its address has left
		// Move the member's vbuckets away, but leave its removal to [decision.offerRemovals], which
		// first checks that the member can't hold any writes that the cluster has lost.
		offer(lists.Exclude(present, inTheWay[0]), nil)
	case g.missing() != nil, g.has(isPending):
		// The membership is still changing. A node that isn't ready yet may be meant to replace a
		// departing one, so don't empty any node now. Only rebalance if replicas are missing, and
		// nodes that have already joined could take them.
		needsRebuild := d.refusesRebuild() == "" && slices.ContainsFunc(d.Buckets, planner.LacksReplicas)
		if needsRebuild && len(present) > len(needed) { // a rebuild can't use the new nodes
			offer(present, nil)
		}
	case len(leaving) == 0 && len(d.Flapping) > 0 && addsBack(d.Settings): // it would give back what a [flapStep] has moved away
		for _, name := range d.Flapping {
			d.waitf("the rebalance waits until %s is no longer flapping", name)
		}
	case len(leaving) > 0, slices.ContainsFunc(g.Buckets, func(b cluster.BucketStatus) bool { return b.Map.Moving > 0 }):
		offer(keep, leaving)
	default:
		// No rebalance is needed. Setting isBalanced allows failed-over nodes to be removed, so
		// leave it unset if only one node is to remain and a bucket wants replicas. The failed-over
		// nodes then have that bucket's only spare copies.
		d.isBalanced = len(g.Wanted) > 1 || !slices.ContainsFunc(g.Buckets, g.isTooSmallFor)
	}
}

// isBlocked reports whether a rebalance of the bucket would fail. To be safe, it also returns true
// until the janitor has checked the bucket and the moves have been calculated.
func isBlocked(b cluster.BucketStatus) bool {
	return b.Hold != "" || b.Checked.IsZero() || b.Map.Planning || slices.ContainsFunc(b.Held, needsChoice)
}

func needsChoice(h cluster.HeldVBucket) bool {
	return h.Kind == cluster.HeldConflict || h.Kind == cluster.HeldOrphaned
}

func (d *decision) offerRemovals() {
	for _, m := range d.Goal.members {
		switch missing := d.missingWrites(m.Name); {
		case m.isWanted: // it stays
		case m.isNeeded, !d.isBalanced && !m.isActive && !m.isInTheWay:
			// A node stays while a bucket depends on it. A failed-over node also stays until the
			// data is balanced, because its old copies are the only fallback until the replicas are
			// rebuilt.
			d.waitf("%s has yet to leave", m.Name)
		case missing != "":
			d.askConsent(fmt.Errorf("%s may have writes that the cluster lacks: %s", m.Name, missing), "RemoveNodeWith and AllowLoss")
		case m.isInTheWay, m.isDead():
			d.offer(&step{kind: removeStep, nodes: []string{m.Name}})
		default:
			d.offer(&step{kind: removeStep, nodes: []string{m.Name}, save: []string{m.Name}})
		}
	}
}

// judgeGoal fills in the result of [Service.Reconcile]: whether the cluster has converged, what it
// is still waiting for, and which losses an operator has to accept. It must run last, because
// choosing the next [step] can add to those losses.
func (d *decision) judgeGoal() {
	g := d.Goal
	for _, b := range g.Buckets {
		if i := slices.IndexFunc(b.Held, needsChoice); i >= 0 {
			d.askConsent(fmt.Errorf("in bucket %q, %s", b.Name, b.Held[i].Reason), "Promote")
		}
		for _, loss := range b.Losses {
			if loss.Emptied {
				d.reportEmptied(b, loss)
			}
		}
		if g.isTooSmallFor(b) {
			d.askConsent(fmt.Errorf("bucket %q needs %d nodes for %s, but the list of wanted nodes has only %d",
				b.Name, b.Replicas+1, printable.Count(b.Replicas, "replica"), len(g.Wanted)), "EditBucket with fewer Replicas")
		}
		if err := d.waits[b.Name]; err != nil {
			d.waitf("the rebuild of %s is waiting: %v", b.Name, err)
		}
	}
	if why := d.refusesRebuild(); why != "" && slices.ContainsFunc(d.Buckets, canFill) {
		d.waitf("%s, so the missing replicas are left to the next rebalance", why)
	}
	for _, name := range slices.Sorted(maps.Keys(g.Silent)) {
		d.waitf("%s does not answer at its wanted address: %v", name, g.Silent[name])
	}
	if g.isReached() {
		d.result.Converged = d.result.Loss == nil
	} else if err := d.obstacle(&step{}); err != nil {
		d.waitf("%v", err)
	}
	d.result.Waiting = lists.Union(d.result.Waiting, g.unmet())
}

// reportEmptied asks the operator to acknowledge that some vbuckets were lost, and have been
// recreated empty.
//
// If old copies of those vbuckets have reappeared, the message also says how to recover their
// documents. The operator has to do that first, because those copies may be deleted once the loss
// is acknowledged.
func (d *decision) reportEmptied(b cluster.BucketStatus, loss cluster.PossibleLoss) {
	err := fmt.Errorf("in bucket %q, %s", b.Name, loss)
	call := "AcknowledgeLosses"
	isUnrelated := func(c cluster.DivergedCopy) bool { return !slices.Contains(loss.VBuckets, c.VB) }
	if kept := slices.DeleteFunc(slices.Clone(b.KeptChanges), isUnrelated); len(kept) > 0 {
		err = fmt.Errorf("%w, but old copies have returned (%s); to recover their documents, call PromoteKept", err, kept)
		call += ", after which those copies may be saved and deleted"
	}
	d.askConsent(err, call)
}

// explain adds a line to d.result that describes a step with the given text, such as "is due". If
// the step's last attempt failed, the line reports that failure instead. It keeps doing so during a
// retry, so that the result doesn't flicker.
func (d *decision) explain(s *step, state string) {
	cause := d.memory.failures[s.subject()].cause
	switch call := consentFor(s.kind, cause); {
	case call == "KeepCopy": // keeping a good copy loses nothing
		d.result.Loss = errors.Join(d.result.Loss, fmt.Errorf("%w; to choose the copies to keep, call %s", cause, call))
	case call != "":
		d.askConsent(cause, call)
	case cause != nil:
		d.waitf("%s has failed, and will be tried again: %v", s, cause)
	default:
		d.waitf("%s %s", s, state)
	}
}

// consentFor returns the name of the library call with which an operator can override the refusal
// in err. It returns "" if err is not a refusal that protects data.
func consentFor(k kind, err error) string {
	isDiverged := errors.Is(err, diverged.ErrCannotSave) || errors.As(err, new(*cluster.DivergedCopies))
	unsafe := []cluster.AutoFailoverRefusal{
		cluster.RefusedNoCopy, cluster.RefusedDurableMajority,
		cluster.RefusedIncompleteCopy, cluster.RefusedStaleCopy, cluster.RefusedConflict, cluster.RefusedWrongCopy,
	}
	switch {
	case k == failoverStep && slices.Contains(unsafe, cluster.RefusalOf(err)):
		return "Failover with AllowUnsafe"
	case isDiverged && k == removeStep:
		return "RemoveNodeWith and AllowLoss"
	case isDiverged:
		return "AddBack with DiscardDiverged"
	case errors.As(err, new(*cluster.LostVBuckets)):
		return "Rebalance with AllowLoss"
	case errors.As(err, new(*cluster.HalfBuilt)):
		return "Promote"
	case errors.Is(err, cluster.ErrCopiesInDoubt):
		return "KeepCopy"
	case errors.Is(err, cluster.ErrExpiryNotConfirmed):
		return "Rebalance with AllowExpiry"
	}
	return ""
}

func (d *decision) askConsent(loss error, call string) {
	d.result.Loss = errors.Join(d.result.Loss, fmt.Errorf("%w; to accept the loss, call %s", loss, call))
}

func (d *decision) waitf(format string, args ...any) {
	d.result.Waiting = append(d.result.Waiting, fmt.Sprintf(format, args...))
}
