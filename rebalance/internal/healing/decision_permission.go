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
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides whether it is safe for the cluster to lose a machine for a while, and handles
// requests for [handover.Permission] to stop an engine. "Permission" in the package documentation
// has the rules.

const (
	// quietTime is how long permission to stop an engine is delayed after a change of membership,
	// in case more machines are about to be replaced. A request with a close deadline waits less.
	// The delay covers replacements that are made by hand, which the store has no record of.
	quietTime = time.Minute
	// longestReplacement is the longest that replacing a cluster's machines is assumed to take. If
	// the store shows a change of membership within this period, a new leader begins another
	// [quietTime].
	longestReplacement = 10 * time.Minute
)

func (n node) asksPermission() bool { return n.Machine.Stop.Kind == handover.Permission }

// needsVerdict reports whether the node wants to be told if stopping its engine is safe. That
// applies to [handover.Advisory] and [handover.Permission] requests, whose senders may call the
// stop off.
func (n node) needsVerdict() bool { return n.Machine.Stop.Kind != handover.Certain }

// isReachable reports whether the node's agent is connected and its engine is running.
func (n node) isReachable() bool { return n.Connected && !n.Gone() }

// advancePermission decides what happens next for a node that has asked for permission to stop, and
// so won't stop its engine unless the leader agrees. It does one of the following:
//
//   - Lets the node keep waiting.
//   - Proposes the next step in handing the node's vbuckets over to other nodes.
//   - Grants or refuses the permission.
func (d *decision) advancePermission(n node, progress *stopProgress) {
	phase, left := progress.phase, d.timeLeft(n)
	why, refusal := d.objection(n, progress), d.handoverRefusal(n)
	isInBuckets := d.bucketsOf(n.Name) != nil
	isLate := left <= 0 || (isInBuckets && left <= phase.timeNeeded())
	// If the node's vbuckets can't be moved away, refuse at once to let its engine stop. Being
	// unreachable is an exception, because that may pass: the node's agent may just be restarting.
	cannotHandOver := isInBuckets && refusal != nil && n.isReachable()
	mayKeepWaiting := phase == stopWaiting && left > windDownTime
	isComplete := !isInBuckets && progress.hasAwaitedDisks
	switch {
	case phase.isInStep():
		mustAbort := why != nil || refusal != nil || isLate
		d.awaitStep(mustAbort)
	case phase == stopFailed:
		d.refuse(n, cmp.Or(why, withWayOut(progress.err, callAgain)))
	case cannotHandOver:
		d.refuse(n, withWayOut(refusal, acceptOutage))
	case why != nil && mayKeepWaiting:
		d.queued[n.Name] = why
	case why != nil:
		d.refuse(n, why)
	case left <= 0:
		d.refuse(n, withWayOut(errors.New("the call has ended"), callAgain))
	case isLate:
		d.refuse(n, withWayOut(cmp.Or(progress.err, errNoTime), callAgain))
	case isComplete:
		d.releaseOnceOut(n, progress)
	case d.isConfirmed(n, progress):
		d.offerNextStep(n, phase, progress.hasAwaitedDisks)
	}
}

// offerNextStep chooses the next [step] for a node that has asked for permission to stop. First the
// node's actives move to their replicas, then the other nodes write their changes to disk, and
// finally the node is failed over.
//
// If some bucket won't allow that failover, offerNextStep refuses the permission instead.
func (d *decision) offerNextStep(n node, phase stopPhase, hasAwaitedDisks bool) {
	order := d.handoverOrder(n.Name)
	mayMove := len(order.Buckets) > 0 && (phase == stopWaiting || phase == stopPreempted)
	isFailedOver := phase == stopLeft || !d.takesPart(n.Name)
	for _, doc := range named(d.Buckets, d.bucketsOf(n.Name)) {
		why := d.leaveObstacle(n.Name, doc)
		movesWillClearIt := mayMove && errors.As(why, new(activesLeftError))
		switch {
		case isFailedOver:
			why = errors.New("it is failed over, but the bucket still needs its copies")
		case movesWillClearIt:
			why = nil
		}
		if why != nil {
			d.refuse(n, withWayOut(fmt.Errorf("it can't leave bucket %q: %w", doc.Name, why), acceptOutage))
			return
		}
	}
	switch {
	case mayMove:
		d.offerInTurn(&step{kind: handoverStep, nodes: []string{n.Name}, order: order})
	case !hasAwaitedDisks:
		d.offerInTurn(&step{kind: persistStep, nodes: []string{n.Name}})
	default:
		d.offerInTurn(&step{kind: leaveStep, nodes: []string{n.Name}, hasAwaitedDisks: true})
	}
}

// stillPermits checks one last time that the cluster can do without a stopping node, just before
// the given step fails that node over.
//
// f is a fresh snapshot, which lacks the facts that are slow to gather (the [survey]). stillPermits
// copies those from the earlier snapshot on which the step was planned.
func (f *facts) stillPermits(n node, s *step) bool {
	f.Survey = s.basis.Survey
	later := &decision{facts: f}
	return f.timeLeft(n) > 0 && later.objection(n, &stopProgress{phase: stopLeaving}) == nil
}

// objection returns why it isn't safe to stop n's engine now, or nil. It prefers a reason from the
// current [facts] to one from the [survey], which may be older and doesn't know which nodes are
// stopping.
func (d *decision) objection(n node, progress *stopProgress) error {
	if !n.isReachable() {
		return fmt.Errorf("%s or its agent is not up", n.Name)
	}
	return cmp.Or(d.otherMembers(n), d.otherWork(n, progress), d.missingReplicas(n.Name), d.surveyed(n, progress), progress.doubt)
}

// otherMembers returns an error if the state of another member is a reason not to stop n. The error
// names the members that are down, stopping or not back yet, or else a member that has any other
// problem.
func (d *decision) otherMembers(n node) (problem error) {
	var stopping, down []string
	for _, other := range slices.Concat(d.Nodes, d.Away, d.Out) {
		if other.Name == n.Name {
			continue
		}
		// Another node's request to stop normally blocks this one. If this one is
		// [handover.Advisory], only count stops that can't be called off. Otherwise several nodes
		// that ask at once would all be told that stopping is unsafe.
		markCounts := n.asksPermission() || !other.needsVerdict()
		isAboutToStop := (other.hasAnnouncedStop() && markCounts) || slices.Contains(d.turns, other.Name)
		isNotBackYet := other.InRestartWindow || d.Return(other.Name).Planned
		hasSilentAgent := other.HasAgent && !other.Connected
		switch {
		case other.isUnchecked():
			return errUnchecked
		case !other.up() || hasSilentAgent:
			down = append(down, other.Name)
		case isAboutToStop || isNotBackYet:
			stopping = append(stopping, other.Name)
		case other.Problem != "":
			problem = fmt.Errorf("%s: %s", other.Name, other.Reason)
		}
	}
	switch {
	case down != nil:
		return notAllUp(down)
	case stopping != nil:
		return withWayOut(fmt.Errorf("other nodes are stopping, or are not back yet: %s", strings.Join(stopping, ", ")), callAgain)
	}
	return problem
}

// otherWork returns an error if n shouldn't stop because the cluster is in the middle of something,
// such as a maintenance window or a rolling restart.
//
// Rebalances and the manager's own repairs only count if n is waiting for permission to stop. A
// node that may stop regardless interrupts such work instead.
func (d *decision) otherWork(n node, progress *stopProgress) error {
	runYields := d.Run.Automatic() && progress.phase.hasBegun()
	hasUnfinishedRebalance := d.Retry != "" || (d.Run != "" && !runYields)
	switch {
	case d.Maintenance:
		return errors.New("a maintenance window is open")
	case d.Replacing:
		return errors.New("a replacement of machines is unfinished")
	case d.Restarting:
		return errors.New("a rolling restart is unfinished")
	case len(d.Conflicts) > 0:
		return fmt.Errorf("vbuckets of %q are in conflict", d.Conflicts[0])
	case !n.asksPermission():
		return nil
	case hasUnfinishedRebalance:
		return withWayOut(errors.New("a rebalance has not finished"), letFinish)
	case progress.phase.hasBegun(): // the manager's own work yields to a handover
		return nil
	case d.isReturnUnderWay():
		return withWayOut(errReturning, callAgain)
	case d.State != cluster.Idle || d.isHealing():
		return withWayOut(errors.New("the manager is busy"), letFinish)
	case d.haveMembersJustChanged() && d.canSpareTime(n, progress):
		return withWayOut(errors.New("the members have just changed, so a replacement may be under way"), callAgain)
	}
	return nil
}

func (d *decision) haveMembersJustChanged() bool {
	return d.At.Sub(d.memory.membersChanged) < quietTime
}

// missingReplicas returns an error if some vbucket has fewer complete copies than it should,
// although the cluster has enough members to hold them.
//
// The named node is about to stop, and may already have been failed over for that purpose. Its
// copies aren't counted as missing.
func (f *facts) missingReplicas(name string) error {
	// Count the copies on other failed-over nodes as missing. The maps may still list them, because
	// a failover changes the maps last.
	leaving := lists.Exclude(f.FailedOver, name)
	for _, doc := range f.Buckets {
		own := 1
		if catalog.Needs(doc, name) {
			own = 0
		}
		isShort := func(c vbmap.Chain) bool {
			copies := own
			for _, node := range c { // a plain loop, because this runs for every vbucket, several times a second
				if node != vbmap.Undefined && !slices.Contains(leaving, node) {
					copies++
				}
			}
			return copies < min(len(c), len(f.Members))
		}
		isRefillingElsewhere := len(lists.Exclude(f.Refilling[doc.Name], name)) > 0
		if isRefillingElsewhere || slices.ContainsFunc(doc.Map, isShort) {
			return fmt.Errorf("replicas of %q have yet to be restored", doc.Name)
		}
	}
	return nil
}

// surveyed returns the first problem in the [survey] that makes it unsafe to stop n, or nil. The
// survey covers etcd, the other managers and the cluster's status. Problems on n's own machine are
// ignored, because a reboot may be their cure.
func (f *facts) surveyed(n node, progress *stopProgress) error {
	if f.Survey.Err != nil {
		return f.Survey.Err
	}
	for _, v := range f.Survey.Voters {
		if !v.Works && !f.isOnMachineOf(n.Name, v.Hosts...) {
			return fmt.Errorf("etcd could lose its quorum, because not all its members are up: %s", cmp.Or(v.Hosts...))
		}
	}
	for _, m := range f.Survey.Managers {
		if !f.isOnMachineOf(n.Name, m.Host) {
			return errors.New(m.Reason)
		}
	}
	stop := conditions.Stop{
		Sort: conditions.Permission, Node: n.Name, HasBegun: progress.phase.hasBegun(),
		IsOut: slices.Contains(f.FailedOver, n.Name) || f.Expects(n.Name) || slices.Contains(f.FailbackNodes(), n.Name),
	}
	unmet := stop.Obstacles(f.Survey.Status, cluster.Settled)
	hasSurvey := !f.Survey.At.IsZero()
	if !hasSurvey || len(unmet) == 0 {
		return nil
	}
	first := unmet[0]
	needsRebalance := first.Kind == cluster.ProblemMoves && first.VBuckets > 0
	if needsRebalance {
		return withWayOut(errors.New(first.Reason), rebalanceFirst)
	}
	return errors.New(first.Reason)
}

// isOnMachineOf reports whether a member's engine or agent is on one of the hosts.
func (f *facts) isOnMachineOf(name string, hosts ...string) bool {
	isThere := func(addr string) bool {
		host, _, hasPort := strings.CutLast(addr, ":")
		return hasPort && host != "" && slices.Contains(hosts, strings.Trim(host, "[]"))
	}
	return slices.ContainsFunc(f.Members, func(m cluster.Node) bool { return m.Name == name && (isThere(m.Addr) || isThere(m.Agent)) })
}

// isConfirmed reports whether the [facts] are recent enough to declare it safe to stop n. Two
// things must have happened since [stopProgress.changedAt]:
//
//   - A new [survey] has begun and finished.
//   - Every other node has been heard from. Being up isn't enough, because an unresponsive node
//     counts as up for a few seconds.
func (f *facts) isConfirmed(n node, progress *stopProgress) bool {
	since := progress.changedAt()
	isUnheard := func(other node) bool { return other.Name != n.Name && other.Heard.Before(since) }
	return !f.Survey.At.Before(since) && !slices.ContainsFunc(slices.Concat(f.Nodes, f.Away, f.Out), isUnheard)
}

// sendVerdict queues a [release], the final answer to a node's request to stop its engine.
//
// If [node.needsVerdict] is true, it first checks that stopping is safe, and puts any objection
// into the answer. While the [facts] are too old to be sure, it postpones the answer, unless the
// request is about to time out.
func (d *decision) sendVerdict(r release) {
	n, progress := r.node, d.memory.stops[r.node.Name]
	var why error
	if n.needsVerdict() && r.problem == nil {
		why = d.objection(n, progress)
		awaitsConfirmation := why == nil && !d.isConfirmed(n, progress)
		if awaitsConfirmation {
			if d.timeLeft(n) > releaseTime {
				return // a later decision answers
			}
			why = withWayOut(errors.New("the other machines have not confirmed in time that they are up"), callAgain)
		}
	}
	grantsPermission := why == nil && r.problem == nil && n.asksPermission()
	switch {
	case why != nil && n.asksPermission():
		d.refuse(n, why)
		return
	case why != nil:
		r.problem = fmt.Errorf("%s has handed over, but should not stop now: %w. %s", n.Name, why, wayOutOf(why))
	case grantsPermission:
		d.awaitsStop = true
	}
	d.releases = append(d.releases, r)
}

// refuse denies a node permission to stop. Its engine will keep running, so other nodes needn't
// wait for it any more. The node gets back any vbuckets that it has handed over.
func (d *decision) refuse(n node, why error) {
	r := release{node: n, problem: fmt.Errorf("%s must not stop now: %w. %s", n.Name, why, wayOutOf(why)), turn: turnUnused}
	if d.memory.stops[n.Name].hasTurn() {
		r.turn = turnGivenUp
	}
	d.releases = append(d.releases, r)
}

// Each refusal ends with one of these sentences, which says what the operator can do next. This
// sentence is called the refusal's way out.
const (
	repairFirst = "Correct that first; the status has details and advice. If another machine needs a reboot to recover, " +
		"reboot it without asking: it still hands over what it safely can"
	acceptOutage   = "Correct that first, or reboot without asking, which may take this node's vbuckets offline"
	rebalanceFirst = "Rebalance the cluster, and ask again"
	letFinish      = "Let that finish, and ask again"
	callAgain      = "If the status shows nothing wrong, ask again, and allow more time"
)

// reasonError is a reason to refuse a stop, together with a sentence that tells the operator what
// to do next. For errors of any other type, that sentence is [repairFirst].
type reasonError struct {
	error
	wayOut string
}

func withWayOut(why error, wayOut string) error { return reasonError{why, wayOut} }

func wayOutOf(why error) string {
	if known, ok := errors.AsType[reasonError](why); ok {
		return known.wayOut
	}
	return repairFirst
}

// observeMembers sets m.membersChanged, which starts the [quietTime], if either of these suggests
// that the cluster's machines are being replaced:
//
//   - The number of cluster members or of voting etcd members changes while a node is asking for
//     permission to stop its engine.
//   - This manager has just become the leader, and the store shows that the membership changed
//     recently.
func (m *memory) observeMembers(f *facts) {
	voters, before := len(f.Survey.Voters), len(m.last.Survey.Voters)
	hasOtherVoters := voters != before && min(voters, before) > 0 // without a survey, there are no voters to compare
	hasChanged := len(f.Members) != len(m.last.Members) || hasOtherVoters
	isNewLeader := m.last.At.IsZero()
	switch {
	case isNewLeader:
		if clocks.IsWithin(longestReplacement, f.MembersChanged, f.At) {
			m.membersChanged = f.At
		}
	case hasChanged && slices.ContainsFunc(f.Marked, node.asksPermission):
		m.membersChanged, f.HasNewMembers = f.At, true
	}
}
