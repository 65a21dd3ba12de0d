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

// This file decides when a handover may begin: which node has the turn, and what a certain or
// advisory stop waits for. "Clean stops" in the package documentation explains the terms, and the
// sections after it have the rules.

const (
	// ampleTime is the time that a stop with a distant deadline reserves for its own handover. The
	// stop may spend the rest of its time waiting for the cluster to recover.
	ampleTime = 2 * time.Minute
	// slowestBoot is how long a stop with a distant deadline waits for the machine that rebooted
	// before it, counted from that machine's handover.
	slowestBoot = 15 * time.Minute
	// givenUpExpiry is how long a node's mark (its request to stop) still counts after the call has
	// ended without getting the turn. If the caller stops the engine in spite of that answer, the
	// engine will have stopped within this time.
	givenUpExpiry = 5 * time.Second
)

// isMarked reports whether a node has a mark that still counts. The leader lets marks expire
// itself, because an agent that has gone silent can't withdraw its mark. After the call has ended,
// the mark counts for [handover.Expiry] if the engine is expected to stop, and otherwise only for
// [givenUpExpiry].
func (f *facts) isMarked(n node) bool {
	isStopExpected := n.Machine.Stop.BySystemd || !f.StoppedAt(n.Name).IsZero()
	if isStopExpected {
		return f.timeLeft(n) >= -handover.Expiry
	}
	return f.timeLeft(n) >= -givenUpExpiry
}

// hasTurn reports whether a node that has asked for permission to stop has the turn, so that the
// other rules must treat the node as stopping. There are two cases. The previous decision, which is
// the argument last, may have given the node the turn. The node also has the turn for
// [handover.Expiry] after its stop was stored. In that case its new call has replaced the mark of
// an earlier call, and the earlier caller may be stopping the engine right now.
func (f *facts) hasTurn(name string, last *decision) bool {
	stopped := f.StoppedAt(name)
	hasRecentStop := !stopped.IsZero() && f.At.Sub(f.Dates.of(stopped)) <= handover.Expiry
	return slices.Contains(last.turns, name) || hasRecentStop
}

// handoverRefusal returns why a node can't hand over at all, or nil. These reasons are unlikely to
// pass soon, so the stop doesn't wait for them.
func (f *facts) handoverRefusal(n node) error {
	old := f.names(func(n node) bool { return n.HasOldAgent })
	isKnownNotUp := !n.up() && !n.isUnchecked()
	switch {
	case !handsOver(f.Settings):
		return errors.New("handovers are off: they need automatic failover with hand_over and add_back_after")
	case isKnownNotUp:
		return fmt.Errorf("%s is not up", n.Name)
	case len(old) > 0: // their engines could stop during the moves, without asking first
		return fmt.Errorf("some agents are older than 0.9: %s", strings.Join(old, ", "))
	case f.Maintenance:
		return errors.New("a maintenance window is open")
	}
	return nil
}

// blockage returns why a handover can't begin yet, or nil. These obstacles may go away, so the stop
// waits for as long as it can. If an obstacle is still there after that, the stop is declined.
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

// stopsAhead returns the other nodes whose stops have to be over before n can have the turn.
func (d *decision) stopsAhead(n node) (names []string) {
	for _, other := range slices.Concat(d.Nodes, d.Away) {
		hasBegun := other.InRestartWindow || d.hasReached(other, stopPhase.hasBegun)
		isStillStopping := hasBegun && !other.hasRestarted()
		// If n has a recently stored stop too, the two nodes must not wait for each other.
		hasBegunFirst := isStillStopping && !n.InRestartWindow
		isAhead := slices.Contains(d.turns, other.Name) || hasBegunFirst
		if other.Name != n.Name && isAhead {
			names = append(names, other.Name)
		}
	}
	return names
}

// hasReached reports whether a node is stopping, and its stop is in a phase for which the function
// isReached returns true. If this decision gives the node its final answer, the node counts as
// having reached every phase.
func (d *decision) hasReached(n node, isReached func(stopPhase) bool) bool {
	progress := d.memory.stops[n.Name]
	isReleased := slices.ContainsFunc(d.releases, func(r release) bool { return r.node.Name == n.Name })
	return n.isStopping() && progress != nil && (isReached(progress.phase) || isReleased)
}

// recovery returns what the cluster is still recovering from, or nil. A handover is possible during
// a recovery, but is safer or more complete afterwards. So the stop of n waits while it can spare
// the time, and then hands over what it can.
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

// bootingNodes returns the nodes that have handed over less than [slowestBoot] ago, and that are
// expected to return without an operator's help.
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

// isReturnUnderWay reports whether any node's return is running or about to start. While the
// snapshot is unsettled, every pending return counts, because its progress may not have been stored
// yet.
func (d *decision) isReturnUnderWay() bool {
	return slices.ContainsFunc(d.returns, func(r plannedReturn) bool {
		n := d.member(r.Node)
		isDue := r.step != nil && !d.At.Before(r.At)
		hasJustRestarted := n.InRestartWindow && n.hasRestarted()
		return r.Running || isDue || hasJustRestarted || d.Unsettled
	})
}

// restartUnderWay returns an error if a rolling restart may be in the middle of a machine: between
// that node's graceful failover and the end of the rebalance that brings it back. A stop needn't
// wait at other times, because the rolling restart itself waits for all announced stops before it
// begins its next machine.
//
// The stored record of a rolling restart remains if the restart is interrupted, so the record alone
// doesn't show that a machine is being restarted. Nor do missing replicas, which can have other
// causes. In addition to the record, a rebalance must be running, or a node must be missing from a
// map that lacks replicas.
func (f *facts) restartUnderWay(docs []store.BucketDoc) error {
	if !f.Restarting {
		return nil
	}
	if f.Run.Resumes() {
		return errors.New("a rolling restart is unfinished, and a rebalance is running")
	}
	// A node with a pending return was failed over by the manager, not by the restart.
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

// canSpareTime reports whether a stop can afford to keep waiting: it has more time left than it
// reserves for its own handover. It reserves half of the time from its first mark to its deadline,
// but no more than [ampleTime].
func (f *facts) canSpareTime(n node, progress *stopProgress) bool {
	return f.timeLeft(n) > min(f.At.Sub(progress.seenAt), ampleTime)
}

// hasMoved reports whether a handover has taken anything from a node: it has failed the node over,
// or has moved at least one of the node's actives.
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
