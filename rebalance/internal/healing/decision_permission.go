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
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides whether the cluster can spare a machine. The rules in decision_turns.go make
// the best of a stop that will happen anyway. A caller that asks for permission obeys the answer,
// so it can be refused:
//
//   - It waits while [decision.permissionObstacle] has a reason. Meanwhile its mark is only in
//     facts.Marked, and not in facts.Nodes or facts.Away, so no other rule sees it.
//   - Then it takes the turn, and hands over like any other stop.
//   - If [decision.objection] has a reason at the end, it gives the turn up at once.
//
// An advisory stop hands over like a certain one, and only its answer has the objection.

const (
	// quietTime is how long calls keep waiting after a change of the members. The replacement of a
	// machine is a series of commands, and the cluster can look whole between two of them.
	quietTime = time.Minute
	// longestReplacement is how long after such a change a new leader counts as another, because a
	// replacement restarts the managers.
	longestReplacement = 10 * time.Minute
)

func (n node) asksPermission() bool { return n.Machine.Stop.Kind == handover.Permission }

func (n node) needsVerdict() bool { return n.Machine.Stop.Kind != handover.Certain }

// hasTurn reports whether a call for permission counts as a stop. It also does while the mark of
// the node's previous call would have lasted, because that caller may be stopping the engine.
func (f *facts) hasTurn(name string, last *decision) bool {
	stopped := f.StoppedAt(name)
	return slices.Contains(last.permitted, name) || (!stopped.IsZero() && f.At.Sub(f.Dates.of(stopped)) <= handover.Expiry)
}

// awaitPermission is [decision.awaitTurn] for a call for permission that hasn't begun a step.
func (d *decision) awaitPermission(n node, progress *stopProgress) {
	takesPart, obstacle := d.takesPart(n.Name), d.permissionObstacle(n, progress)
	switch refusal := d.handoverRefusal(n); {
	case (n.Gone() || !n.Connected) && d.timeLeft(n) > windDownTime: // its agent may only be restarting
		d.queued[n.Name] = fmt.Errorf("%s or its agent is not up", n.Name)
	case takesPart && refusal != nil:
		d.release(n, refusal)
	case d.timeLeft(n) <= 0, d.timeLeft(n) <= windDownTime && (takesPart || obstacle != nil || progress.err != nil):
		d.refuse(n, cmp.Or(obstacle, progress.err, errNoTime))
	case obstacle != nil:
		d.queued[n.Name] = obstacle
	case d.Quorum.At.Before(progress.seenAt): // the survey has only just begun
	case !takesPart:
		d.release(n, nil)
	default:
		d.queued[n.Name] = d.beginHandover(n, progress)
	}
}

// permissionObstacle returns what a call for permission waits for, or nil.
func (d *decision) permissionObstacle(n node, progress *stopProgress) error {
	switch err := cmp.Or(d.objection(n), d.restartUnderWay(d.Buckets)); {
	case err != nil:
		return err
	case d.isReturnUnderWay():
		return errReturning
	case d.Run != "" || d.Retry != "" || d.isHealing():
		return errors.New("a rebalance has not finished")
	case d.State != cluster.Idle:
		return fmt.Errorf("the manager is busy: %s", d.State)
	case d.At.Sub(d.memory.membersChanged) < quietTime && d.canSpareTime(n, progress):
		return errors.New("the members have just changed, so a replacement may be under way")
	}
	return nil
}

// objection returns why the other machines can't do without n now, or nil.
func (d *decision) objection(n node) error { return cmp.Or(d.dataRisk(n), d.quorumRisk(n.Name)) }

// dataRisk is the part of [decision.objection] that also ends a handover that is under way.
func (d *decision) dataRisk(n node) error {
	return cmp.Or(d.absentMembers(n), d.missingReplicas(n.Name), d.badDisk(n.Name))
}

// badDisk names another node that can't store writes, or returns nil. Its copies would be the only
// ones of some writes, and only in memory. A lack of memory is no such risk.
func (f *facts) badDisk(name string) error {
	for _, other := range f.Nodes {
		if other.Name != name && other.Problem == cluster.NodeFull && other.FullBuckets == "" {
			return fmt.Errorf("%s takes no more data: %s", other.Name, other.Reason)
		}
	}
	return nil
}

// absentMembers names the other members that are down, stopping or not back yet, or returns nil.
func (d *decision) absentMembers(n node) error {
	var stopping, down []string
	for _, other := range slices.Concat(d.Nodes, d.Away, d.Out) {
		// Advisory stops that wait for their turns must not object to the one that goes first.
		isAnnounced := other.Machine.Stop.ID != "" && !other.Gone() && (n.asksPermission() || !other.needsVerdict())
		hasTurn := other.Name == d.turn || slices.Contains(d.permitted, other.Name) || other.InRestartWindow
		switch {
		case other.Name == n.Name:
		case other.isUnchecked():
			return errUnchecked
		case !other.up() || (other.HasAgent && !other.Connected):
			down = append(down, other.Name)
		case isAnnounced, hasTurn, d.Return(other.Name).Planned:
			stopping = append(stopping, other.Name)
		}
	}
	switch {
	case down != nil:
		return notAllUp(down)
	case stopping != nil:
		return fmt.Errorf("other nodes are stopping, or are not back yet: %s", strings.Join(stopping, ", "))
	}
	return nil
}

// missingReplicas names a bucket that has fewer complete copies than the members could hold, or
// returns nil. Once the named node has left a bucket, one empty slot in a chain counts as its own.
func (f *facts) missingReplicas(name string) error {
	leaving := lists.Exclude(f.FailedOver, name) // a failover changes the maps last
	for _, doc := range f.Buckets {
		own := 1
		if catalog.Needs(doc, name) {
			own = 0
		}
		isShort := func(c vbmap.Chain) bool {
			copies := own
			for _, node := range c { // this runs for every vbucket, several times a second
				if node != vbmap.Undefined && !slices.Contains(leaving, node) {
					copies++
				}
			}
			return copies < min(len(c), len(f.Members))
		}
		if slices.ContainsFunc(doc.Map, isShort) || len(lists.Exclude(f.Refilling[doc.Name], name)) > 0 {
			return fmt.Errorf("replicas of %q have yet to be restored", doc.Name)
		}
	}
	return nil
}

// quorum is the result of a survey of the store's voters, which began at At. A store without a
// quorum has none.
type quorum struct {
	At     time.Time
	Voters []store.Voter
	Err    error
}

// quorumRisk returns an error if the store would lose its quorum with a node's machine, but would
// keep it if all voters were up.
func (f *facts) quorumRisk(name string) error {
	if f.Quorum.Err != nil {
		return fmt.Errorf("etcd's quorum can't be checked: %w", f.Quorum.Err)
	}
	var down []string
	left, working, isPlaced := 0, 0, false
	for _, v := range f.Quorum.Voters {
		nodes := f.nodesAt(v.Hosts)
		isPlaced = isPlaced || nodes != nil
		if slices.Contains(nodes, name) {
			continue
		}
		left++
		if v.Works {
			working++
		} else {
			down = append(down, cmp.Or(v.Hosts...))
		}
	}
	if !isPlaced { // etcd may know the same machines by other addresses
		left, working = left-1, working-1
	}
	if majority := len(f.Quorum.Voters)/2 + 1; working < majority && left >= majority {
		return fmt.Errorf("etcd could lose its quorum, because not all its members are up: %s", strings.Join(down, ", "))
	}
	return nil
}

// nodesAt returns the members whose engine or agent is on one of the hosts.
func (f *facts) nodesAt(hosts []string) (names []string) {
	isThere := func(addr string) bool {
		port := strings.LastIndex(addr, ":")
		return port > 0 && slices.Contains(hosts, strings.Trim(addr[:port], "[]"))
	}
	for _, m := range f.Members {
		if isThere(m.Addr) || isThere(m.Agent) {
			names = append(names, m.Name)
		}
	}
	return names
}

var errUnconfirmed = errors.New("the other machines have not confirmed in time that they are up")

// verdict returns why a node that has left its buckets must not stop, or nil. A machine that has
// gone silent counts as up for some seconds, so each must have answered since the last step.
func (d *decision) verdict(n node, progress *stopProgress) error {
	since := latest(progress.seenAt, progress.endedAt)
	isUnheard := func(other node) bool { return other.Name != n.Name && other.Heard.Before(since) }
	err := cmp.Or(d.objection(n), progress.shortage)
	if err == nil && (d.Quorum.At.Before(since) || slices.ContainsFunc(slices.Concat(d.Nodes, d.Away, d.Out), isUnheard)) {
		return errUnconfirmed
	}
	return err
}

// sendVerdict adds r to the releases, with any objection if its stop needs a verdict.
func (d *decision) sendVerdict(r release) {
	n, progress := r.node, d.memory.stops[r.node.Name]
	var objection error
	switch {
	case !n.needsVerdict():
	case r.problem == nil:
		objection = d.verdict(n, progress)
	case n.asksPermission() && progress.hasTurn:
		objection = d.dataRisk(n)
	case n.asksPermission():
		r.turn = turnUnused
	}
	switch {
	case errors.Is(objection, errUnconfirmed) && d.timeLeft(n) > releaseTime:
		return
	case objection != nil && n.asksPermission():
		d.refuse(n, objection)
		return
	case objection != nil:
		r.problem = fmt.Errorf("%s has handed over, but should not stop now: %w", n.Name, objection)
	case n.asksPermission() && r.turn == turnKept:
		d.permitted, d.awaitsStop = append(d.permitted, n.Name), true
	}
	d.releases = append(d.releases, r)
}

// refuse ends a call for permission. Its caller stops nothing, so whatever has moved can come back.
func (d *decision) refuse(n node, why error) {
	r := release{node: n, problem: fmt.Errorf("%s must not stop now: %w", n.Name, why), turn: turnUnused}
	if d.memory.stops[n.Name].hasTurn {
		r.turn = turnGivenUp
	}
	d.releases = append(d.releases, r)
}

// observeMembers sets m.membersChanged.
func (m *memory) observeMembers(f *facts) {
	voters, before := len(f.Quorum.Voters), len(m.last.Quorum.Voters)
	isSame := len(f.Members) == len(m.last.Members) && (voters == before || min(voters, before) == 0)
	switch {
	case m.last.At.IsZero():
		if f.At.Sub(f.MembersChanged).Abs() < longestReplacement {
			m.membersChanged = f.At
		}
	case !isSame && slices.ContainsFunc(f.Marked, node.asksPermission):
		m.membersChanged, f.HasNewMembers = f.At, true
	}
}
