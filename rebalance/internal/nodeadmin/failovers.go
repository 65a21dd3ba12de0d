package nodeadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Failover implements Cluster.Failover.
func (a *Admin) Failover(ctx context.Context, request cluster.FailoverRequest) (_ *cluster.FailoverReport, err error) {
	wasCreating := a.Orchestrator.IsCreatingBucket()
	defer func() {
		if errors.Is(err, nodes.ErrNotCompared) && (wasCreating || a.Orchestrator.IsCreatingBucket()) {
			err = fmt.Errorf("a bucket is being created, so try again when it is ready: %w", err)
		}
	}()
	request.Nodes = lists.Union(request.Nodes)
	origin := cluster.OriginOf(ctx, request.Who, request.Reason)
	request.Who, request.Reason = origin.Who, origin.Reason
	if err := a.Failovers.Check(ctx, request); err != nil { // check first, so that a refused failover stops nothing
		return nil, err
	}
	report, err := a.Orchestrator.Failover(ctx, catalog.Requested(request))
	if err != nil {
		return nil, err
	}
	return a.withWarning(ctx, *report), nil
}

func (a *Admin) withWarning(ctx context.Context, report cluster.FailoverReport) *cluster.FailoverReport {
	lost := map[string][]uint16{}
	for _, b := range report.Buckets {
		lost[b.Name] = b.Lost
	}
	report.Warning = a.Planner.FailoverWarning(ctx, report.Nodes, lost)
	for _, b := range report.Buckets {
		if len(b.InDoubt) > 0 {
			report.Warning = strings.TrimSpace(report.Warning + "\n" + b.Name + ": " + findings.Promoted(b.InDoubt))
		}
	}
	return &report
}

// CheckFailover implements Cluster.CheckFailover.
func (a *Admin) CheckFailover(ctx context.Context, request cluster.FailoverRequest) (*cluster.FailoverReport, error) {
	request.Nodes = lists.Union(request.Nodes)
	if state, err := a.Orchestrator.State(ctx); err != nil || state == cluster.FailingOver {
		return nil, cmp.Or(err, cluster.ErrFailoverRunning)
	}
	report, err := a.Failovers.DryRun(ctx, request)
	if err != nil {
		return nil, err
	}
	return a.withWarning(ctx, *report), nil
}

// CheckGracefulFailover implements Cluster.CheckGracefulFailover.
func (a *Admin) CheckGracefulFailover(ctx context.Context, names []string) (*cluster.FailoverReport, error) {
	if err := a.Orchestrator.CheckIdle(ctx); err != nil {
		return nil, err
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		for _, server := range doc.Servers {
			if node := a.Health.Node(server); node.State == cluster.NodeDown {
				return nil, nodes.DownError(nodes.NodeStatus(node), nil)
			}
		}
	}
	if err := a.checkFindings(ctx, names); err != nil {
		return nil, err
	}
	return a.CheckFailover(ctx, cluster.FailoverRequest{Nodes: names, Force: true})
}

// checkFindings checks a graceful failover against the recorded findings about differing or
// unreadable copies. It refuses to let the nodes leave if that would promote a copy that may be
// wrong, or give up one that may be right.
func (a *Admin) checkFindings(ctx context.Context, leaving []string) error {
	docs, err := a.Buckets.List(ctx)
	for _, doc := range docs {
		err = errors.Join(err, a.Planner.CheckFindings(ctx, doc, vbmap.GracefulFailover(doc.Map, leaving...), leaving))
	}
	return err
}

// GracefulFailover implements Cluster.GracefulFailover.
func (a *Admin) GracefulFailover(ctx context.Context, nodes []string) (*orchestrator.Run, error) {
	if a.Orchestrator.IsCreatingBucket() { // the check would refuse to fail that bucket over
		return nil, orchestrator.ErrBucketBeingCreated
	}
	nodes = lists.Union(nodes)
	// Force skips the check that the replicas to be promoted are on nodes with enough memory and
	// disk space. A graceful failover begins with a rebalance, which watches for full nodes itself.
	if err := a.Failovers.Check(ctx, cluster.FailoverRequest{Nodes: nodes, Force: true}); err != nil {
		return nil, err
	}
	if err := a.checkFindings(ctx, nodes); err != nil {
		return nil, err
	}
	warning := a.Planner.FailoverWarning(ctx, nodes, nil)
	return a.Orchestrator.Begin(ctx, rebalancer.Order{Kind: rebalancer.GracefulFailover, Graceful: nodes, Warning: warning})
}

// Promote implements Cluster.Promote.
func (a *Admin) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	return a.Orchestrator.Exclusively(ctx, func(ctx context.Context) error { return a.Janitor.Promote(ctx, bucket, vb, node) })
}

// PromoteKept implements Cluster.PromoteKept.
func (a *Admin) PromoteKept(ctx context.Context, bucket string, request cluster.KeptPromotion) (cluster.Divergence, error) {
	return inTurn(ctx, a.Orchestrator.Exclusively, func(ctx context.Context) (cluster.Divergence, error) {
		return a.Janitor.PromoteKept(ctx, bucket, request)
	})
}
