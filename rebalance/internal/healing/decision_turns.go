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
	// ampleTime is enough time for a stopping node to hand over its vbuckets, so it never sets
	// aside more. If its deadline is further away, it can spend the extra time waiting for the
	// cluster to recover from earlier problems.
	ampleTime = 2 * time.Minute
	// slowestBoot limits how long a stopping node waits for another machine to come back from a
	// planned reboot. It counts from when that machine handed over its vbuckets. The wait ends
	// sooner if the stopping node's own deadline is only [ampleTime] away.
	slowestBoot = 15 * time.Minute
	// givenUpExpiry is how long a node's request to stop still counts after it has ended, if the
	// engine isn't expected to stop, for example because permission was refused. The caller may
	// stop the engine in spite of that answer, but the engine will then have stopped within this
	// time.
	givenUpExpiry = 5 * time.Second
)

// isMarked reports whether a node's agent has reported a request to stop the engine that is still
// valid. The leader applies the expiry itself, because an agent that has become unresponsive can't
// withdraw its request.
//
// A request stays valid for a while after its deadline: for [handover.Expiry] if the engine is
// expected to stop, and otherwise for [givenUpExpiry].
func (f *facts) isMarked(n node) bool {
	isStopExpected := n.Machine.Stop.BySystemd || !f.StoppedAt(n.Name).IsZero()
	if isStopExpected {
		return f.timeLeft(n) >= -handover.Expiry
	}
	return f.timeLeft(n) >= -givenUpExpiry
}

// hasTurn reports whether a node that has asked for permission to stop must be treated as stopping,
// rather than as just waiting in line. That is true in two cases:
//
//   - The previous decision let the node go ahead.
//   - The store recorded the node as stopping within the last [handover.Expiry]. The node has then
//     made an earlier request, and the program that made it may be stopping the engine right now.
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

// stopsAhead returns the other nodes that have begun to stop, and that have to be back before n may
// begin its handover. Nodes stop one at a time.
func (d *decision) stopsAhead(n node) (names []string) {
	for _, other := range slices.Concat(d.Nodes, d.Away) {
		hasBegun := other.InRestartWindow || d.hasReached(other, stopPhase.hasBegun)
		isStillStopping := hasBegun && !other.hasRestarted()
		// If n has recently been recorded as stopping too, both nodes have begun. Don't make n wait
		// then, or the two would wait for each other.
		hasBegunFirst := isStillStopping && !n.InRestartWindow
		isAhead := slices.Contains(d.turns, other.Name) || hasBegunFirst
		if other.Name != n.Name && isAhead {
			names = append(names, other.Name)
		}
	}
	return names
}

// hasReached reports whether a node is stopping, and the phase of its stop satisfies the predicate.
// It is also true if this decision sends the node its final answer, because the phase doesn't
// reflect that yet.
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

// isReturnUnderWay reports whether a failed-over node is being added back and given its vbuckets,
// or is about to be.
//
// While the facts may be about to change (d.Unsettled), it returns true if any node is expected
// back at all, because that node's progress may not have reached the store yet.
func (d *decision) isReturnUnderWay() bool {
	return slices.ContainsFunc(d.returns, func(r plannedReturn) bool {
		n := d.member(r.Node)
		isDue := r.step != nil && !d.At.Before(r.At)
		hasJustRestarted := n.InRestartWindow && n.hasRestarted()
		return r.Running || isDue || hasJustRestarted || d.Unsettled
	})
}

// restartUnderWay returns an error if a rolling restart may be working on a node right now. That
// lasts from the node's graceful failover to the end of the rebalance that brings it back. Between
// two nodes, a planned stop needn't wait, because the rolling restart waits for all announced stops
// before it continues.
//
// The stored record of the rolling restart isn't enough evidence, because it remains after an
// interruption. Nor are missing replicas, which can have other causes. So besides the record, one
// of these must hold:
//
//   - A rebalance is running.
//   - A bucket lacks replicas, and a node is absent from its map.
func (f *facts) restartUnderWay(docs []store.BucketDoc) error {
	if !f.Restarting {
		return nil
	}
	if f.Run.Resumes() {
		return errors.New("a rolling restart is unfinished, and a rebalance is running")
	}
	// Look for a node that the rolling restart may have taken out of the map. A node that will be
	// added back automatically can't be one: the manager failed it over, not the rolling restart.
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

// canSpareTime reports whether a stopping node can afford to keep waiting: it has more time left
// than it reserves for its own handover. It reserves half of the time between its first request to
// stop and its deadline, but no more than [ampleTime].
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
