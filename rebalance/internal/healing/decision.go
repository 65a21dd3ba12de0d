package healing

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// priorities lists the kinds of work that the manager can start, most urgent first. Each function
// proposes the steps of its kind that are safe now, and the first proposed step that can start is
// chosen. A step that is backing off after a failure is passed over, so it only holds up the steps
// that depend on it. docs/architecture.md shows this list as a table.
var priorities = []func(*decision){
	(*decision).offerHandover,
	(*decision).offerClockHandover,
	(*decision).offerDiskHandover,
	(*decision).offerFlapHandover,
	forWanted((*decision).offerAddresses),
	forWanted((*decision).offerFailover),
	func(d *decision) { d.offerReturns(true) }, // the returns that restore missing replicas
	forWanted((*decision).offerMembers),
	forWanted((*decision).offerRebalance),
	(*decision).offerRebuild,
	func(d *decision) { d.offerReturns(false) },
	forWanted((*decision).offerRemovals),
	(*decision).offerFailback,
}

// decide chooses the next step, if there is one, and says what all other pending work is waiting
// for. It changes neither the facts nor the memory.
func decide(f *facts, m *memory) *decision {
	d := &decision{facts: f, memory: m, waits: map[string]error{}, queued: map[string]error{}}
	d.planReturns()
	for _, offer := range priorities {
		offer(d)
	}
	if f.Goal != nil {
		d.judgeGoal()
	}
	return d
}

// decision is the result of [decide].
type decision struct {
	*facts
	memory *memory

	// step is the step to start now, or nil. A decision starts at most one step.
	step *step
	// waits says, by bucket, why the bucket's missing replicas aren't being rebuilt.
	waits map[string]error
	// rebuildBlocked is why the rebuild can't start in any bucket, or nil.
	rebuildBlocked error
	// returns has an entry for each node that is to get its vbuckets back automatically after a
	// failover. The node may have been added back already.
	returns []plannedReturn

	// releases are the answers to send now to nodes that have asked to stop their engines. Each
	// [release] either approves the stop or reports a problem.
	releases []release
	// awaitsStop means that a node is about to stop its engine. Meanwhile a [step] may only start
	// if it prepares for that: see [kind.isForStop].
	awaitsStop bool
	// stopsHealing means that any [step] that the manager has started on its own initiative has to
	// be interrupted: see [kind.isAutomatic]. Only a [leaveStep] runs to its end.
	stopsHealing bool
	// stopsRebalance means that any running rebalance has to be interrupted, even if an operator
	// has started it.
	stopsRebalance bool
	// turns names the nodes that have been cleared to prepare for stopping their engines. Nodes
	// stop one at a time, so other nodes that ask to stop must wait.
	//
	// A node is listed if its next [step] is about to start, or if it has asked for permission to
	// stop and has already begun to move its vbuckets away. [facts.hasTurn] reads the list in the
	// next call of [decide].
	turns []string
	// queued has, by node, the reason why the node's stop is waiting. The reason is sent to the
	// caller.
	queued map[string]error

	// result is the reply for the caller of [Service.Reconcile]. It is only set if the decision is
	// made for such a call.
	result cluster.Reconciliation
	// isBalanced means that the data is already on the nodes that were passed to
	// [Service.Reconcile]. It is false outside a call of Reconcile.
	isBalanced bool
}

// kind is the kind of a [step].
type kind string

const (
	// The manager takes these steps by itself. The package documentation explains them.
	returnStep   kind = "return"
	rebuildStep  kind = "rebuild"
	failbackStep kind = "failback"
	handoverStep kind = "handover"
	clockStep    kind = "handover because of a wrong clock"
	diskStep     kind = "handover because of a bad disk"
	flapStep     kind = "handover because of repeated outages"
	persistStep  kind = "wait for the disks after a handover"
	leaveStep    kind = "failover after a handover"

	// Only [Service.Reconcile] starts these steps, in order to reach the membership that its caller
	// has asked for.
	followStep    kind = "change of address"
	announceStep  kind = "announcement of new addresses"
	failoverStep  kind = "failover"
	editStep      kind = "change of settings"
	addStep       kind = "addition"
	addBackStep   kind = "add-back"
	rebalanceStep kind = "rebalance"
	removeStep    kind = "removal"
)

// isAutomatic reports whether the manager starts steps of this kind on its own initiative. All
// other steps need a call of [Service.Reconcile]. They are carried out like an operator's commands,
// with all the same checks, and never with an option that accepts data loss.
func (k kind) isAutomatic() bool {
	return k == returnStep || k == rebuildStep || k == failbackStep || k.evacuates() || k.isForStop()
}

// evacuates reports whether steps of this kind move the actives off a node that has a fault, and
// hasn't asked to stop.
func (k kind) evacuates() bool { return k == clockStep || k == diskStep || k == flapStep }

// isForStop reports whether steps of this kind prepare a node for a planned stop of its engine.
func (k kind) isForStop() bool { return k == handoverStep || k == persistStep || k == leaveStep }

// step is one operation.
type step struct {
	kind kind
	// nodes names the nodes that the step changes. For a [rebalanceStep], it names the nodes to
	// keep. The field save names the nodes whose diverged changes must be saved first.
	nodes, save []string
	// order is the rebalance to start, if any.
	order rebalancer.Order
	// interrupts means that the step may interrupt a running rebuild or failback.
	interrupts bool
	// ignoresMaintenance means that the step is also taken during a maintenance window.
	ignoresMaintenance bool
	// skipsFailed means that the step leaves out the copies or buckets on which earlier attempts
	// have failed. It therefore doesn't have to wait for their backoff.
	skipsFailed bool
	// hasAwaitedDisks is only used for the failover at the end of a handover ([leaveStep]). It
	// means that the other nodes have already been given time to write their changes to disk
	// ([persistStep]), so the failover needn't wait for that again.
	hasAwaitedDisks bool
	// basis is the state of the cluster from which this step was chosen.
	basis *facts
}

func (s *step) String() string {
	if len(s.nodes) == 0 {
		return "the " + string(s.kind)
	}
	return fmt.Sprintf("the %s of %s", s.kind, strings.Join(s.nodes, ", "))
}

// offer proposes a step, and reports whether it was chosen as the one to start now. It isn't chosen
// if a more urgent step has been, or if it has to wait. If a step that only [Service.Reconcile] can
// start isn't chosen, Reconcile's reply mentions it.
func (d *decision) offer(s *step) (isChosen bool) {
	s.basis, s.order.Paused = d.facts, d.memory.failures[s.subject()].isPaused
	isReady := d.memory.running[s.kind] == nil && d.obstacle(s) == nil && !d.At.Before(d.memory.retryAt(s))
	isHeldUp := (d.Unsettled && s.kind.isAutomatic()) || (d.awaitsStop && !s.kind.isForStop())
	if d.step == nil && isReady && !isHeldUp {
		d.step = s
	} else if !s.kind.isAutomatic() {
		d.explain(s, "is due")
	}
	return d.step == s
}

var errRebuilding = errors.New("the replicas are being rebuilt")

// obstacle returns why a step can't start in any bucket, or nil.
func (f *facts) obstacle(s *step) error {
	switch err := f.forbids(s); {
	case err != nil:
		return err
	case f.State == cluster.Idle, s.interrupts && f.Run.Yields() && f.State == cluster.Rebalancing:
		return nil
	case f.Run == rebalancer.Rebuild:
		return errRebuilding
	}
	return fmt.Errorf("the manager is busy: %s", f.State)
}

// forbids returns why a [step] isn't allowed, or nil. Unlike [facts.obstacle], it doesn't require
// the manager to be idle, so it can also check a step that is already running.
func (f *facts) forbids(s *step) error {
	switch {
	case f.Maintenance && !s.ignoresMaintenance:
		return errors.New("a maintenance window is open")
	case !s.kind.isAutomatic():
		return nil
	case f.Retry != "" && !s.kind.isForStop() && !s.kind.evacuates(): // a handover cancels the retry
		return errors.New("a rebalance is waiting for its retry")
	}
	return f.Held
}

// stillAllows checks a chosen step against fresh facts, and reports whether it may still go ahead.
// An operator may have intervened since the step was chosen.
func (f *facts) stillAllows(s *step) bool {
	switch {
	case f.forbids(s) != nil:
		return false
	case s.kind == returnStep:
		return addsBack(f.Settings) && len(lists.Keep(s.nodes, f.Expects)) == len(s.nodes) &&
			reflect.DeepEqual(f.returnOrder(s.nodes, s.order.Buckets).Returning, s.order.Returning)
	case s.kind == leaveStep:
		n := f.member(s.nodes[0])
		return n.Machine.Stop.ID != "" && f.handoverRefusal(n) == nil && (!n.asksPermission() || f.stillPermits(n, s))
	case s.kind == rebuildStep:
		free, _ := unobstructed(named(f.Buckets, s.order.Buckets), f.bucketObstacle)
		return len(free) == len(s.order.Buckets) && f.rebuildAt().Equal(s.basis.rebuildAt())
	}
	return true
}

// bucketObstacle returns why no vbucket of a bucket can be moved now, or nil.
func (f *facts) bucketObstacle(doc store.BucketDoc) error {
	if unhealthy := f.unhealthyNodes(doc); len(unhealthy) > 0 {
		return fmt.Errorf("not all remaining nodes are up: %s", strings.Join(unhealthy, ", "))
	}
	if unfinished := f.incompleteFailovers(doc); len(unfinished) > 0 {
		return fmt.Errorf("the failover of %s is not complete", strings.Join(unfinished, ", "))
	}
	return nil
}

// unhealthyNodes returns the nodes that the buckets in docs need, and that are not up, are
// about to stop, or whose agents don't answer.
func (f *facts) unhealthyNodes(docs ...store.BucketDoc) []string {
	return f.names(func(n node) bool {
		return (!n.up() || n.InRestartWindow || (n.HasAgent && !n.Connected)) &&
			slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, n.Name) })
	})
}

// incompleteFailovers returns the nodes whose failover is incomplete in a bucket.
func (f *facts) incompleteFailovers(doc store.BucketDoc) []string {
	return lists.Intersect(lists.Exclude(f.Unfinished, f.AwaitedBy(doc, f.FailedOver)...), doc.Map.Nodes())
}

// unobstructed returns the buckets for which the function obstacle returns nil. If every bucket has
// an obstacle, it returns the first bucket's obstacle as its error.
func unobstructed(docs []store.BucketDoc, obstacle func(store.BucketDoc) error) ([]store.BucketDoc, error) {
	free := slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return obstacle(doc) != nil })
	if len(free) == 0 && len(docs) > 0 {
		return nil, obstacle(docs[0])
	}
	return free, nil
}

// named returns the buckets in docs whose names are in names; except returns the others.
func named(docs []store.BucketDoc, names []string) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return !slices.Contains(names, doc.Name) })
}

func except(docs []store.BucketDoc, names []string) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return slices.Contains(names, doc.Name) })
}

func namesOf(docs []store.BucketDoc) (names []string) {
	for _, doc := range docs {
		names = append(names, doc.Name)
	}
	return names
}
