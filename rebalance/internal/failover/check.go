package failover

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

var errNoNodes = errors.New("rebalance: no nodes to fail over")

// Check returns an error if a failover must not start. It changes nothing.
func (f *Failovers) Check(ctx context.Context, request cluster.FailoverRequest) error {
	return f.admit(ctx, catalog.Requested(request), true)
}

// admit returns an error if a failover must not start. Unlike [Failovers.assess], it doesn't query
// the nodes if the request allows an unsafe failover, because no reply could then lead to a
// refusal.
func (f *Failovers) admit(ctx context.Context, request catalog.Failover, forecast bool) error {
	if !request.AllowUnsafe {
		_, err := f.assess(ctx, request, forecast)
		return err
	}
	known, err := f.knownFacts(ctx, request)
	if err != nil {
		return err
	}
	return known.verdict()
}

// assess gathers the facts, and returns either a refusal or the report that a failover would
// produce now. If forecast is false, a real failover will follow, so assess also records the state
// of the copies for that failover.
func (f *Failovers) assess(ctx context.Context, request catalog.Failover, forecast bool) (*cluster.FailoverReport, error) {
	known, err := f.knownFacts(ctx, request)
	if err != nil {
		return nil, err
	}
	report := &cluster.FailoverReport{Nodes: request.Nodes, AllowUnsafe: request.AllowUnsafe, Started: time.Now()}
	if known.held == nil { // otherwise the maps may be wrong
		if report.Buckets, err = f.dryRuns(ctx, known, known.scope(), forecast); err != nil {
			return nil, err
		}
	}
	for _, b := range report.Buckets {
		if len(b.Errs) > 0 { // the losses are unknown
			return nil, errors.Join(b.Errs...)
		}
		known.losses[b.Name] = b.Losses
	}
	if known.verdict() == nil && !request.AllowUnsafe { // this takes seconds, so it comes last
		if known.serving, err = f.servingNodes(ctx, request.Nodes); err != nil {
			return nil, err
		}
	}
	if err := known.verdict(); err != nil {
		return nil, err
	}
	report.Err, report.Ended = report.Problem(), time.Now()
	report.Cause = cluster.Causes(report.Err)
	return report, nil
}

// CheckEach is the check before an automatic failover. It returns a reason for each bucket in the
// [Scope] that can't be failed over, and an error if something rules out the failover as a whole.
//
// Set forecast to true if no real failover will follow. Otherwise CheckEach also records which
// copies are in sync, for [Failovers.Execute] to use.
func (f *Failovers) CheckEach(ctx context.Context, request catalog.Failover, scope Scope, forecast bool) (map[string]error, error) {
	known, err := f.knownFacts(ctx, request)
	if err != nil {
		return nil, err
	}
	if known.held != nil {
		return nil, known.held
	}
	dryRuns, err := f.dryRuns(ctx, known, scope, forecast)
	if err != nil {
		return nil, err
	}
	refused := map[string]error{}
	for i, doc := range scope.among(known.docs) {
		if err := known.verdictOn(doc, scope[doc.Name], &dryRuns[i]); err != nil {
			refused[doc.Name] = err
		}
	}
	if len(refused) > 0 && len(refused) == len(scope) { // the last check may take seconds
		return refused, nil
	}
	serving, err := f.servingNodes(ctx, request.Nodes)
	if err == nil && len(serving) > 0 {
		err = &cluster.StillServing{Nodes: serving}
	}
	return refused, err
}

// dryRuns returns what a failover would do to each bucket in the given [Scope].
func (f *Failovers) dryRuns(ctx context.Context, known *facts, scope Scope, forecast bool) ([]cluster.BucketFailover, error) {
	// A new manager must check the nodes' health before it judges a failover. A node that the
	// previous manager saw go down may have come back, and taken writes that would be lost.
	if err := f.poll(ctx, func() bool { return !slices.ContainsFunc(known.request.Nodes, f.Health.Pending) }); err != nil {
		return nil, err
	}
	var err error
	if known.docs, err = f.Buckets.List(ctx); err != nil { // a rebalance may have changed the maps during the wait
		return nil, err
	}
	return eachBucket(scope.among(known.docs), func(doc store.BucketDoc) repair.FailoverResult {
		part := scope[doc.Name]
		return f.Repairer.DryRun(ctx, doc, part.Nodes, part.risk(known.request), f.up, forecast)
	}), ctx.Err()
}

// storedFacts gathers the inputs for a failover decision that are available from the store.
func (f *Failovers) storedFacts(request catalog.Failover, docs []store.BucketDoc) *facts {
	known := &facts{
		request: request.FailoverRequest, docs: docs,
		active: settings.NamesOf(f.Members.Active()), failedOver: settings.NamesOf(f.Members.FailedOver()),
		statuses: map[string]cluster.NodeStatus{}, spared: map[string][]string{}, losses: map[string][]cluster.PossibleLoss{},
		handedOver: map[string][]string{},
	}
	for _, doc := range docs {
		known.handedOver[doc.Name] = f.Members.Latest().Healing.HandedOver(doc.Name)
		// A failover normally removes all failed-over nodes from a bucket. But a bucket that
		// couldn't be failed over safely is waiting for such a node to return. Keep that node
		// unless an operator names it in the request.
		known.spared[doc.Name] = f.Members.AwaitedBy(doc)
		if !request.SkipsWaitingBuckets() {
			known.spared[doc.Name] = lists.Exclude(known.spared[doc.Name], request.Nodes...)
		}
	}
	return known
}

// knownFacts returns the facts that are available without querying the copies.
func (f *Failovers) knownFacts(ctx context.Context, request catalog.Failover) (*facts, error) {
	if len(request.Nodes) == 0 {
		return nil, errNoNodes
	}
	if _, err := f.Members.Named(request.Nodes); err != nil {
		return nil, err
	}
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	known := f.storedFacts(request, docs)
	for _, node := range slices.Concat(known.active, known.failedOver) {
		known.statuses[node] = nodes.NodeStatus(f.Health.Node(node))
	}
	for _, doc := range docs {
		if known.held = f.Guard.Pass(ctx, nodes.Change, doc.Name, ""); known.held != nil {
			break
		}
	}
	return known, nil //nolint:nilerr // a held bucket is a fact for the verdict
}

// KnownLosses returns what a failover of nodes would lose, or nil. It uses the last poll of the
// copies, and queries no node.
func (f *Failovers) KnownLosses(ctx context.Context, docs []store.BucketDoc, nodes []string) (_ *cluster.UnsafeFailover, err error) {
	known := f.storedFacts(catalog.Requested(cluster.FailoverRequest{Nodes: nodes}), docs)
	for _, doc := range docs {
		if known.losses[doc.Name], err = f.Repairer.KnownLosses(ctx, doc, known.leavingNodes(doc.Name), f.up); err != nil {
			return nil, err
		}
		// The vbuckets that an earlier failover has left to wait only move with consent to a loss.
		if gone := lists.Intersect(known.failedOver, nodes); len(catalog.InMaps([]store.BucketDoc{doc}, gone)) > 0 {
			found, err := f.Findings.Of(ctx, doc)
			if err != nil {
				return nil, err
			}
			if vbs := f.Repairer.Awaiting(ctx, doc, found, gone); vbs != nil {
				known.losses[doc.Name] = append(known.losses[doc.Name], cluster.PossibleLoss{
					Since: cluster.Unwatched, VBuckets: vbs,
					Reason: "the other copies are damaged, or on nodes whose clocks are or were wrong",
				})
			}
		}
	}
	return known.unacceptedLosses(), nil
}

func (f *Failovers) up(node string) bool { return f.Health.Node(node).State != cluster.NodeDown }

// servingNodes returns those of the given nodes that might keep serving clients after they are
// failed over. These are the nodes that aren't known to be down, but can't be told to stop, because
// their agents are unreachable.
func (f *Failovers) servingNodes(ctx context.Context, nodes []string) (serving []string, err error) {
	err = f.poll(ctx, func() (sure bool) {
		serving, sure = nil, true
		for _, name := range nodes {
			if node := f.Health.Node(name); node.State != cluster.NodeDown && f.Router.AgentUnreachable(ctx, name) {
				serving, sure = append(serving, name), sure && node.Problem == cluster.NodeNoAgent
			}
		}
		return sure
	})
	return serving, err
}

const pollInterval = 100 * time.Millisecond

// poll calls the function sure until that function returns true. It gives up, without an error,
// after twice the time that it takes for an unresponsive node to count as down. It only returns an
// error if ctx ends.
func (f *Failovers) poll(ctx context.Context, sure func() bool) error {
	for deadline := time.Now().Add(2 * f.Limits.Frozen); !sure() && !time.Now().After(deadline); {
		if !timing.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}
