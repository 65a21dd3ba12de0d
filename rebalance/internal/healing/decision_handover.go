package healing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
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

// A node that is marked as stopping waits until the leader releases it. Before that, a handover
// takes two steps while the engine is still up:
//
//  1. The node's actives swap roles with their replicas. A failover alone would lose the changes
//     that the engine accepts meanwhile.
//  2. The node is failed over in the buckets where it has no active left. As a silent replica, it
//     would make durable writes hang, and those hold up all other requests on their connections.
//
// A return undoes both steps, and a failback undoes the first if the second never came.

const (
	// mapPollTime is how long clients get to fetch the map without the node. SDKs poll every 2.5 s.
	mapPollTime = 3 * time.Second
	// releaseTime is reserved before a stop's deadline for the release, and windDownTime for
	// the end of the last moves, the failover, mapPollTime and the release.
	releaseTime  = time.Second
	windDownTime = 8 * time.Second
)

// stopPhase is how far a stop has come. A stop can skip phases.
type stopPhase int

const (
	stopWaiting   stopPhase = iota // no step has begun
	stopMoving                     // the actives are moving
	stopMoved                      // the moves have ended
	stopLeaving                    // the node is being failed over
	stopLeft                       // clients are fetching the map without the node
	stopFailed                     // a step has failed
	stopReleasing                  // the final answer is on its way
	stopUntold                     // the final answer has to be sent again
	stopReleased
)

// stopProgress is what this manager has done about a mark. The next one starts over from the maps.
type stopProgress struct {
	id    string
	phase stopPhase
	// endedAt is when the last step ended.
	endedAt time.Time
	// err is why a step has failed or, from [stopReleasing] on, the problem in the final answer.
	err error
	// answered is when the node was last told to keep waiting.
	answered time.Time
}

// release lets a node stop. problem says why it hasn't left all its buckets.
type release struct {
	node    node
	problem error
}

func handsOver(s cluster.AutoFailoverSettings) bool {
	return addsBack(s) && s.HandOver != nil && *s.HandOver
}

var (
	errNoTime   = errors.New("the deadline is too close")
	errStillOut = errors.New("other nodes have handed over, and are not back yet")
)

func (d *decision) offerHandover() {
	for _, n := range d.Marked {
		d.advanceStop(n, d.memory.stops[n.Name])
	}
}

// advanceStop offers the next step for a marked node, lets it wait, or releases it.
func (d *decision) advanceStop(n node, progress *stopProgress) {
	switch progress.phase {
	case stopWaiting:
		d.beginHandover(n)
	case stopMoving:
		d.awaitsStop = true
		if d.handoverRefusal(n) != nil || d.timeLeft(n) <= windDownTime {
			d.stopsHealing = true
		}
	case stopMoved:
		d.offerLeave(n)
	case stopLeaving, stopReleasing:
		d.awaitsStop = true
	case stopLeft:
		if d.At.Sub(progress.endedAt) >= mapPollTime || d.timeLeft(n) <= releaseTime {
			d.release(n, nil)
		}
	case stopFailed:
		d.decline(n, progress.err)
	case stopUntold:
		d.releases = append(d.releases, release{n, progress.err})
	case stopReleased:
	}
}

func (f *facts) timeLeft(n node) time.Duration { return n.Machine.Stop.Deadline.Sub(f.At) }

func (d *decision) beginHandover(n node) {
	refusal, hasTime := d.handoverRefusal(n), d.timeLeft(n) > windDownTime
	mustWait := errors.Is(refusal, errStillOut) || (refusal == nil && (d.isReturnUnderWay() || slices.ContainsFunc(d.Nodes, node.isUnchecked)))
	refusal = cmp.Or(refusal, d.clusterRefusal([]string{n.Name}))
	switch order := d.handoverOrder(n.Name); {
	case !handsOver(d.Settings) && d.Run != rebalancer.Handover, !d.takesPart(n.Name):
		d.release(n, refusal)
	case mustWait && hasTime:
	case refusal != nil, !hasTime:
		d.decline(n, cmp.Or(refusal, errNoTime))
	case len(order.Buckets) == 0:
		d.offerLeave(n)
	case d.makeWay():
		d.offer(&step{kind: handoverStep, nodes: []string{n.Name}, order: order})
	}
}

func (d *decision) offerLeave(n node) {
	if refusal := cmp.Or(d.handoverRefusal(n), d.clusterRefusal([]string{n.Name})); refusal != nil || !d.canLeave(n.Name) {
		d.decline(n, refusal)
	} else if d.makeWay() {
		d.offer(&step{kind: leaveStep, nodes: []string{n.Name}})
	}
}

// decline releases a node that stays in its buckets. It waits for the running moves, because a stop
// in the middle of a takeover would leave the vbucket without an active.
func (d *decision) decline(n node, why error) {
	if d.makeWay() {
		d.release(n, why)
	}
}

// makeWay holds back other steps, ends the automatic ones, and reports whether they are over.
func (d *decision) makeWay() bool {
	d.awaitsStop = true
	d.stopsHealing = d.stopsHealing || d.isHealing()
	return !d.isHealing()
}

// handoverRefusal returns why a node must stop without a handover, or nil.
func (f *facts) handoverRefusal(n node) error {
	var others []string
	for _, other := range slices.Concat(f.Nodes, f.Away) {
		if other.Name != n.Name && other.isStopping() && !other.hasRestarted() {
			others = append(others, other.Name)
		}
	}
	switch old := f.names(func(n node) bool { return n.HasOldAgent }); {
	case !handsOver(f.Settings):
		return errors.New("handovers are off: they need automatic failover with hand_over and add_back_after")
	case !n.up():
		return fmt.Errorf("%s is not up", n.Name)
	case len(lists.Exclude(others, f.handedOverNodes()...)) > 0:
		return fmt.Errorf("other nodes are stopping too: %s", strings.Join(others, ", "))
	case len(old) > 0: // their engines could stop during the moves, without asking first
		return fmt.Errorf("some agents are older than 0.9: %s", strings.Join(old, ", "))
	case f.Run != "" && !f.Run.Automatic():
		return errors.New("a rebalance is running")
	case slices.Contains(f.Leaving.Nodes, n.Name): // it would not return
		return fmt.Errorf("%s is being removed", n.Name)
	}
	if err := f.forbids(&step{kind: handoverStep}); err != nil || others == nil {
		return err
	}
	return fmt.Errorf("%w: %s", errStillOut, strings.Join(others, ", "))
}

// handedOverNodes returns the nodes that are failed over because of a handover.
func (f *facts) handedOverNodes() []string {
	return lists.Keep(f.FailedOver, func(name string) bool { return f.Return(name).Planned })
}

// takesPart reports whether a node is an active member with a bucket, or is about to become one.
func (d *decision) takesPart(name string) bool {
	return d.memory.isRunning(returnStep, name) || !slices.Contains(d.FailedOver, name) && d.bucketsOf(name) != nil
}

func (f *facts) bucketsOf(name string) []string {
	return namesOf(slices.DeleteFunc(slices.Clone(f.Buckets), func(doc store.BucketDoc) bool { return !catalog.Needs(doc, name) }))
}

// isReturnUnderWay reports whether a return is running, or about to start or to be recorded.
func (d *decision) isReturnUnderWay() bool {
	return slices.ContainsFunc(d.returns, func(r plannedReturn) bool {
		n := d.member(r.Node)
		return r.Running || r.step != nil && !d.At.Before(r.At) || n.HasStopped && n.hasRestarted() || d.Unsettled
	})
}

func (d *decision) isHealing() bool {
	return d.Run.Automatic() || slices.ContainsFunc(slices.Collect(maps.Keys(d.memory.running)), kind.isAutomatic)
}

// release lets a node stop. why is the reason for all buckets that it hasn't left, or nil if each
// has its own.
func (d *decision) release(n node, why error) {
	r := release{node: n}
	switch buckets := d.bucketsOf(n.Name); {
	case buckets == nil:
	case why != nil:
		r.problem = fmt.Errorf("%s stays in %s: %w", n.Name, advice.Buckets(buckets), why)
	default:
		obstacles := d.leaveObstacles(n.Name)
		for i, bucket := range buckets {
			buckets[i] = fmt.Sprintf("in bucket %q: %v", bucket, cmp.Or(obstacles[bucket], errors.New("its failover was refused")))
		}
		r.problem = fmt.Errorf("%s stays %s", n.Name, strings.Join(buckets, "; and "))
	}
	d.releases = append(d.releases, r)
}

func (n node) isUnchecked() bool { return n.State == cluster.NodeUnknown && n.Problem == "" }

// isStopping reports whether a node is about to stop, or is within the time for a restart.
func (n node) isStopping() bool { return n.HasStopped || n.Machine.Stop.ID != "" && !n.Gone() }

// hasRestarted reports whether a node's stop is over, or was called off.
func (n node) hasRestarted() bool {
	return (n.State == cluster.NodeUp || n.Starting()) && n.Machine.Reported && n.Machine.Stop.ID == ""
}

// stopChanges returns the nodes whose clean stops have to be stored, because they came without a
// mark, and those whose stored stops are over.
func (f *facts) stopChanges() (begun, over []string) {
	for _, s := range f.Stops {
		if n := f.member(s.Node); n.Name == "" || n.State == cluster.NodeUp && n.hasRestarted() {
			over = append(over, s.Node)
		}
	}
	return f.names(func(n node) bool { return addsBack(f.Settings) && n.Stopping && f.StoppedAt(n.Name).IsZero() }), over
}

// observeMarks keeps an entry in m.stops for each mark.
func (m *memory) observeMarks(f *facts) {
	stops := map[string]*stopProgress{}
	for _, n := range f.Marked {
		stops[n.Name] = &stopProgress{id: n.Machine.Stop.ID}
		if known := m.stops[n.Name]; known != nil && known.id == n.Machine.Stop.ID {
			stops[n.Name] = known
		}
	}
	m.stops = stops
}

// handleBegin records the beginning of a step of a handover.
func (p *stopProgress) handleBegin(s *step) {
	p.phase = stopMoving
	if s.kind == leaveStep {
		p.phase = stopLeaving
	}
}

// handleEnd records the end of a step of a handover. There is no time for a backoff, so a step is
// only repeated if it couldn't begin.
func (p *stopProgress) handleEnd(s *step, err error, hasRun bool, now time.Time) {
	if p == nil {
		return
	}
	p.endedAt = now
	switch {
	case err != nil && !errors.Is(err, errPreempted):
		p.phase = stopFailed
		p.err = err
	case s.kind == leaveStep && err == nil:
		p.phase = stopLeft
	case s.kind == leaveStep, hasRun:
		p.phase = stopMoved
	default:
		p.phase = stopWaiting
	}
}
