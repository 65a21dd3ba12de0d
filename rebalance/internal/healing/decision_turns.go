package healing

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file decides when a node that is about to stop its engine may begin to hand over its
// vbuckets. "Clean stops" in the package documentation explains the terms, and the sections after
// it have the rules.

const (
	// ampleTime is enough time for a stopping node to hand over its vbuckets. If its request to
	// stop allows more time than this, the node can spend the excess waiting for the cluster to
	// recover from earlier problems.
	ampleTime = 2 * time.Minute
	// slowestBoot limits how long a stopping node waits for another machine to come back from a
	// planned reboot, so that the two aren't down together. It counts from when that machine handed
	// over its vbuckets. The node stops waiting sooner if its own deadline is less than [ampleTime]
	// away. Neither limit applies to a node that asks for permission to stop.
	slowestBoot = 15 * time.Minute
	// givenUpExpiry is how long the leader still expects an engine to stop after its request to
	// stop was refused or abandoned, in case someone stops the engine anyway.
	givenUpExpiry = 5 * time.Second
)

// isMarked reports whether a node's agent has reported a [handover.Stop] that is still valid. The
// leader checks the age itself, because an unresponsive agent can't withdraw a request.
//
// A request stays valid for [handover.Expiry] after its Deadline if the stop is going ahead. If it
// isn't, for example because it was refused, [givenUpExpiry] applies instead.
func (f *facts) isMarked(n node) bool {
	isStopExpected := n.Machine.Stop.BySystemd || !f.StoppedAt(n.Name).IsZero()
	if isStopExpected {
		return f.timeLeft(n) >= -handover.Expiry
	}
	return f.timeLeft(n) >= -givenUpExpiry
}

// hasTurn reports whether a node that has asked for permission to stop its engine is past the stage
// of waiting in line. A node that was recently recorded as stopping keeps its turn when it asks
// again, because its engine may already be shutting down.
func (f *facts) hasTurn(name string, last *decision) bool {
	stopped := f.StoppedAt(name)
	hasRecentStop := !stopped.IsZero() && f.At.Sub(f.Dates.of(stopped)) <= handover.Expiry
	return slices.Contains(last.turns, name) || hasRecentStop
}

// handoverRefusal returns why a stopping node's vbuckets can't be moved away at all, or nil. These
// reasons are unlikely to go away soon, so the node isn't kept waiting.
func (f *facts) handoverRefusal(n node) error {
	isKnownNotUp := !n.up() && !n.isUnchecked() && !n.servesWithBadDisk()
	switch {
	case !handsOver(f.Settings):
		return errors.New("handovers are off: they need automatic failover with hand_over and add_back_after")
	case isKnownNotUp:
		return fmt.Errorf("%s is not up", n.Name)
	case f.Maintenance:
		return errors.New("a maintenance window is open")
	}
	return nil
}

// blockage returns a temporary reason why a stopping node's vbuckets can't be moved away yet, or
// nil. If the reason persists until shortly before the stop's deadline, the vbuckets stay where
// they are.
func (d *decision) blockage(n node) error {
	ahead, run := d.stopsAhead(n), cmp.Or(d.Run, d.Retry)
	isOperatorsRun := run.Resumes()
	switch {
	case len(ahead) > 0:
		return notBackYet(ahead)
	case slices.ContainsFunc(d.Nodes, node.isUnchecked):
		return errUnchecked
	case run == rebalancer.KeepCopy: // interrupting it would lose the operator's choice of copies, which only that run knows
		return errors.New("keep-copy has not finished")
	case isOperatorsRun && !*d.Settings.StopRebalance:
		return errors.New("a rebalance has not finished, and stop_rebalance is off")
	}
	return d.clusterRefusal(nil)
}

var (
	errUnchecked = errors.New("the leader has not checked all nodes yet")
	errReturning = errors.New("a node is being added back")
)

func notAllUp(nodes []string) error {
	return fmt.Errorf("not all other nodes are up: %s", strings.Join(nodes, ", "))
}

func notBackYet(nodes []string) error {
	return fmt.Errorf("other nodes have begun to stop first, and are not back yet: %s", strings.Join(nodes, ", "))
}

// stopsAhead returns the other nodes that have begun to stop, and that have to be back before n may
// begin its handover. Nodes stop one at a time.
func (d *decision) stopsAhead(n node) (names []string) {
	for _, other := range slices.Concat(d.Nodes, d.Away) {
		hasBegun := other.InRestartWindow || d.hasReached(other, stopPhase.hasBegun)
		isStillStopping := hasBegun && !other.hasRestarted()
		// If n is already recorded as stopping, it doesn't wait for another stopping node.
		// Otherwise each would wait for the other.
		hasBegunFirst := isStillStopping && !n.InRestartWindow
		isAhead := slices.Contains(d.turns, other.Name) || hasBegunFirst
		if other.Name != n.Name && isAhead {
			names = append(names, other.Name)
		}
	}
	return names
}

// hasReached reports whether a node is stopping, and its [stopPhase] satisfies the predicate. If d
// is about to send the node its final answer, the node counts as having reached every phase.
func (d *decision) hasReached(n node, isReached func(stopPhase) bool) bool {
	progress := d.memory.stops[n.Name]
	isReleased := slices.ContainsFunc(d.releases, func(r release) bool { return r.node.Name == n.Name })
	return n.isStopping() && progress != nil && (isReached(progress.phase) || isReleased)
}

// recovery returns an error if the cluster is still recovering from an earlier problem. Moving n's
// vbuckets away is possible meanwhile, but is safer or more complete afterwards. So n waits for as
// long as [facts.canSpareTime] allows.
func (d *decision) recovery(n node) error {
	docs := named(d.Buckets, d.bucketsOf(n.Name))
	unhealthy := lists.Exclude(d.unhealthyNodes(docs...), n.Name)
	booting := lists.Exclude(d.bootingNodes(), n.Name)
	awaitsReplicas := func(doc store.BucketDoc) bool { return d.getsReplicas(doc) && d.handoverObstacle(n.Name, doc) != nil }
	released := d.names(func(other node) bool { return d.hasReached(other, stopPhase.isDecided) })
	restart := d.restartUnderWay(docs)
	switch {
	case len(unhealthy) > 0:
		return notAllUp(unhealthy)
	case len(released) > 0:
		return fmt.Errorf("other nodes may be about to stop: %s", strings.Join(released, ", "))
	case n.InRestartWindow: // the work in the cases below waits for this node's stop, so the stop can't wait for it
		return nil
	case d.isReturnUnderWay():
		return errReturning
	case restart != nil:
		return restart
	case len(booting) > 0 && d.timeLeft(n) > ampleTime:
		return notBackYet(booting)
	case slices.ContainsFunc(docs, awaitsReplicas):
		return errors.New("missing replicas have yet to be restored")
	}
	return nil
}

// bootingNodes returns the nodes that are presumably rebooting: they were failed over for a planned
// stop less than [slowestBoot] ago, and are expected back without an operator's help.
func (d *decision) bootingNodes() (names []string) {
	for _, r := range d.returns {
		pending := d.Return(r.Node)
		isRecent := d.At.Sub(d.Dates.of(pending.Since)) < slowestBoot
		if pending.Planned && isRecent && !r.Manual {
			names = append(names, pending.Node)
		}
	}
	return names
}

// isReturnUnderWay reports whether a failed-over node is being added back and given its vbuckets,
// or is about to be.
//
// While d.Unsettled is set, the stored state may be out of date. To be safe, any node that is
// expected back then counts.
func (d *decision) isReturnUnderWay() bool {
	return slices.ContainsFunc(d.returns, func(r plannedReturn) bool {
		n := d.member(r.Node)
		isDue := r.step != nil && !d.At.Before(r.At)
		hasJustRestarted := n.InRestartWindow && n.hasRestarted()
		return r.Running || isDue || hasJustRestarted || d.Unsettled
	})
}

// restartUnderWay returns an error if a rolling restart may be working on a node right now, that
// is, between the node's graceful failover and the end of the rebalance that brings it back. At
// other times a stopping node needn't wait, because the rolling restart waits for it.
//
// The stored record of a rolling restart remains after an interruption, so it isn't enough for an
// error. In addition, a rebalance must be running, or a bucket must lack replicas while a node is
// absent from its map.
func (f *facts) restartUnderWay(docs []store.BucketDoc) error {
	if !f.Restarting {
		return nil
	}
	if f.Run.Resumes() {
		return errors.New("a rolling restart is unfinished, and a rebalance is running")
	}
	// Look for a node that the rolling restart may have taken out of the map. Nodes that will be
	// added back automatically don't count: the manager, not the restart, took them out.
	candidates := slices.DeleteFunc(lists.Union(f.names(node.up), f.FailedOver), f.Expects)
	for _, doc := range docs {
		if out := lists.Exclude(candidates, doc.Map.Nodes()...); len(out) > 0 && planner.LacksReplicas(doc) {
			return fmt.Errorf("a rolling restart is unfinished, and some nodes are not in the map: %s", strings.Join(out, ", "))
		}
	}
	return nil
}

// getsReplicas reports whether running or pending work may fill a bucket's empty slots.
func (d *decision) getsReplicas(doc store.BucketDoc) bool {
	mayReturn := slices.ContainsFunc(d.returns, func(r plannedReturn) bool { return !r.Manual })
	isBusy, isRebuildPending := d.State != cluster.Idle, !d.rebuildAt().IsZero()
	return planner.LacksReplicas(doc) && (isBusy || mayReturn || isRebuildPending)
}

// canSpareTime reports whether a stopping node can afford to wait any longer before it hands over
// its vbuckets. The handover is left half of the total time until the deadline, or [ampleTime] if
// that is less.
func (f *facts) canSpareTime(n node, progress *stopProgress) bool {
	return f.timeLeft(n) > min(f.At.Sub(progress.seenAt), ampleTime)
}

// hasMoved reports whether the preparations for a node's planned stop have had an effect: the node
// has been failed over, or at least one of its actives has moved away.
func (f *facts) hasMoved(name string) bool {
	hasLeft := f.Return(name).Planned && slices.Contains(f.FailedOver, name)
	if hasLeft {
		return true
	}
	return slices.ContainsFunc(f.Failbacks, func(p catalog.Failback) bool {
		docs := named(f.Buckets, []string{p.Bucket})
		if p.Node != name || len(docs) == 0 {
			return false
		}
		actives := activesOn(docs[0], name)
		return slices.ContainsFunc(p.VBuckets, func(vb uint16) bool { return !slices.Contains(actives, vb) })
	})
}
