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
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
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

// stopProgress is what this manager has done about a mark. The next one starts over from the maps.
type stopProgress struct {
	id string
	// ended is the last step that has ended, at endedAt. err is its failure.
	ended   kind
	endedAt time.Time
	err     error
	// answered is when the node was last told to keep waiting.
	answered                time.Time
	isReleasing, isReleased bool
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
		switch progress := d.memory.stops[n.Name]; {
		case progress.isReleased:
		case progress.isReleasing:
			d.awaitsStop = true
		default:
			d.advanceStop(n, progress)
		}
	}
}

// advanceStop offers the next step for a marked node, lets it wait, or releases it.
func (d *decision) advanceStop(n node, progress *stopProgress) {
	left := n.Machine.Stop.Deadline.Sub(d.At)
	refusal := cmp.Or(progress.err, d.handoverRefusal(n))
	mayMove := refusal == nil && left > windDownTime
	switch {
	case d.memory.isRunning(leaveStep, n.Name), mayMove && d.memory.isRunning(handoverStep, n.Name):
		d.awaitsStop = true
	case progress.ended == leaveStep && progress.err == nil:
		if d.At.Sub(progress.endedAt) >= mapPollTime || left <= releaseTime {
			d.release(n, nil)
		}
	case !handsOver(d.Settings) && d.Run != rebalancer.Handover, !d.takesPart(n.Name):
		d.release(n, refusal)
	case mayMove && progress.ended == "" && d.isReturnUnderWay(): // it restores the replicas that the handover needs
	case errors.Is(refusal, errStillOut) && left > windDownTime: // meanwhile n may have the only copy of their vbuckets
	case mayMove && slices.ContainsFunc(d.Nodes, node.isUnchecked): // this manager has just taken the lead
	case d.isHealing():
		// A stop in the middle of a takeover would leave the vbucket without an active.
		d.awaitsStop = true
		d.stopsHealing = true
	default:
		d.awaitsStop = true
		if s, err := d.nextHandoverStep(n.Name, progress, left); refusal == nil && s != nil {
			d.offer(s)
		} else {
			d.release(n, cmp.Or(refusal, err))
		}
	}
}

// nextHandoverStep returns nil if nothing more can be done, with the reason if it concerns all
// buckets.
func (f *facts) nextHandoverStep(name string, progress *stopProgress, left time.Duration) (*step, error) {
	nodes := []string{name}
	if err := f.clusterRefusal(nodes); err != nil {
		return nil, err
	}
	order := rebalancer.Handover.Order("because "+name+" is stopping", nil)
	canLeave := false
	for _, doc := range f.Buckets {
		switch {
		case !catalog.Needs(doc, name), f.handoverObstacle(name, doc) != nil:
		case activesOn(doc, name) == nil:
			canLeave = true
		default:
			order.Buckets = append(order.Buckets, doc.Name)
			order.Failbacks = append(order.Failbacks, f.successors(name, doc)...)
		}
	}
	// Buckets take turns, and one that waits for a lagging replica could use up all the time.
	order.Buckets = lists.Union(lists.Exclude(order.Buckets, f.OutOfSync...), order.Buckets)
	switch {
	case progress.ended == "" && left <= windDownTime:
		return nil, errNoTime
	case progress.ended == "" && len(order.Buckets) > 0:
		return &step{kind: handoverStep, nodes: nodes, order: order}, nil
	case canLeave:
		return &step{kind: leaveStep, nodes: nodes}, nil
	}
	return nil, nil //nolint:nilnil // each bucket has its own reason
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

// handoverObstacle returns why a node has to stay in a bucket, or nil.
func (f *facts) handoverObstacle(name string, doc store.BucketDoc) error {
	losesMajority := func(c vbmap.Chain) bool { return c.Contains(name) && !insync.Majority(len(c.Members())-1, len(c)) }
	if unhealthy := lists.Exclude(f.unhealthyNodes(doc), name); len(unhealthy) > 0 {
		return fmt.Errorf("not all other nodes are up: %s", strings.Join(unhealthy, ", "))
	}
	if slices.Contains(f.MinDurable, doc.Name) && slices.ContainsFunc(doc.Map, losesMajority) {
		return errors.New("too few copies would be left for its minimum durability")
	}
	return cmp.Or(f.otherCopies(doc, []string{name}, failover.Part{}), f.damage(doc))
}

// leaveObstacles returns why a node can't be failed over, for each bucket in which it has to stay.
func (f *facts) leaveObstacles(name string) map[string]error {
	obstacles := map[string]error{}
	for _, doc := range f.Buckets {
		if err := f.handoverObstacle(name, doc); err != nil {
			obstacles[doc.Name] = err
		} else if actives := activesOn(doc, name); actives != nil {
			obstacles[doc.Name] = fmt.Errorf("the moves have ended with %s left", count(len(actives), "active"))
		}
	}
	return obstacles
}

func activesOn(doc store.BucketDoc, name string) (vbs []uint16) {
	for vb, chain := range doc.Map {
		if chain.Active() == name {
			vbs = append(vbs, uint16(vb))
		}
	}
	return vbs
}

// successors spreads a node's actives over their replicas. [facts.handoverObstacle] has checked
// that each has a replica that takes writes.
func (f *facts) successors(name string, doc store.BucketDoc) (swaps []catalog.Failback) {
	unfit := append(f.names(func(n node) bool { return n.IsFullFor(doc.Name) }), name)
	shares := map[string][]uint16{}
	for _, vb := range activesOn(doc, name) {
		if fit := lists.Exclude(doc.Map[vb].Members(), unfit...); len(fit) > 0 {
			next := slices.MinFunc(fit, func(a, b string) int { return cmp.Compare(len(shares[a]), len(shares[b])) })
			shares[next] = append(shares[next], vb)
		}
	}
	for _, next := range slices.Sorted(maps.Keys(shares)) {
		swaps = append(swaps, catalog.Failback{Node: next, Bucket: doc.Name, VBuckets: shares[next]})
	}
	return swaps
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

// handleEnd records the end of a step of a handover. There is no time for a backoff, so a step is
// only repeated if it couldn't begin.
func (p *stopProgress) handleEnd(s *step, err error, hasRun bool, now time.Time) {
	isPreempted := errors.Is(err, errPreempted)
	if p == nil || isPreempted && !hasRun {
		return
	}
	p.ended = s.kind
	p.endedAt = now
	if !isPreempted {
		p.err = err
	}
}
