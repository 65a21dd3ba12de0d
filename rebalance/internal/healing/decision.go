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

// priorities lists what can be done, most urgent first. Each entry offers the steps that are safe
// now, and the first that can start wins. So a step that keeps failing only holds up the steps that
// depend on it. docs/architecture.md has this list as a table.
var priorities = []func(*decision){
	(*decision).offerHandover,
	forWanted((*decision).offerAddresses),
	forWanted((*decision).offerFailover),
	func(d *decision) { d.offerReturns(true) }, // those that restore replicas
	forWanted((*decision).offerMembers),
	forWanted((*decision).offerRebalance),
	(*decision).offerRebuild,
	func(d *decision) { d.offerReturns(false) },
	forWanted((*decision).offerRemovals),
	(*decision).offerFailback,
}

// decide returns the next step, if any, and what everything else waits for. It changes nothing.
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

	step *step
	// waits says why each bucket's rebuild is waiting, and rebuildBlocked why all of them are.
	waits          map[string]error
	rebuildBlocked error
	returns        []plannedReturn
	// releases are the marked nodes that may stop now. awaitsStop means that only the steps of a
	// handover may start, stopsHealing that the running automatic step has to end, and
	// stopsRebalance that an operator's has to as well.
	releases                                 []release
	awaitsStop, stopsHealing, stopsRebalance bool
	// turns names the node whose handover is about to take a step, and any whose call for
	// permission has the turn. queued says why others wait.
	turns  []string
	queued map[string]error
	// result and isBalanced are only set for a goal. isBalanced means that the data is where it
	// should be.
	result     cluster.Reconciliation
	isBalanced bool
}

// kind is the kind of a [step].
type kind string

const (
	returnStep   kind = "return"
	rebuildStep  kind = "rebuild"
	failbackStep kind = "failback"
	handoverStep kind = "handover"
	persistStep  kind = "wait for the disks after a handover"
	leaveStep    kind = "failover after a handover"

	followStep    kind = "change of address"
	announceStep  kind = "announcement of new addresses"
	failoverStep  kind = "failover"
	editStep      kind = "change of settings"
	addStep       kind = "addition"
	addBackStep   kind = "add-back"
	rebalanceStep kind = "rebalance"
	removeStep    kind = "removal"
)

// isAutomatic reports whether the manager takes such steps without a goal. The others are
// operators' commands, with all their checks, and never accept a loss.
func (k kind) isAutomatic() bool {
	return k == returnStep || k == rebuildStep || k == failbackStep || k.isForStop()
}

func (k kind) isForStop() bool { return k == handoverStep || k == persistStep || k == leaveStep }

// step is one operation.
type step struct {
	kind kind
	// nodes are the nodes to change, or those that a rebalance keeps. save lists the nodes whose
	// diverged changes must be saved first.
	nodes, save []string
	// order is the rebalance to start, if any.
	order rebalancer.Order
	// interrupts means that a running rebuild or failback yields to the step.
	interrupts bool
	// ignoresMaintenance means that the step is also taken during a maintenance window.
	ignoresMaintenance bool
	// skipsFailed means that the step leaves out whatever has failed, and so needs no backoff.
	skipsFailed bool
	// hasAwaitedDisks means that a [persistStep] has done the waiting for this [leaveStep].
	hasAwaitedDisks bool
	// basis is the snapshot that led to the step.
	basis *facts
}

func (s *step) String() string {
	if len(s.nodes) == 0 {
		return "the " + string(s.kind)
	}
	return fmt.Sprintf("the %s of %s", s.kind, strings.Join(s.nodes, ", "))
}

// offer chooses s, unless a more urgent step has been chosen or s has to wait.
func (d *decision) offer(s *step) (isChosen bool) {
	s.basis = d.facts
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

// forbids is [facts.obstacle] without the running operation, which may be the step itself.
func (f *facts) forbids(s *step) error {
	switch {
	case f.Maintenance && !s.ignoresMaintenance:
		return errors.New("a maintenance window is open")
	case !s.kind.isAutomatic():
		return nil
	case f.Retry != "" && !s.kind.isForStop(): // a handover cancels the retry
		return errors.New("a rebalance is waiting for its retry")
	}
	return f.Held
}

// stillAllows checks a step against f, a later snapshot. An operator may have intervened.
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

// unobstructed returns the buckets without an obstacle. If all have one, it returns the first
// obstacle.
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
