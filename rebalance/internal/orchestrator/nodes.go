package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// AddNode implements Cluster.AddNode.
func (c *Control) AddNode(ctx context.Context, node cluster.Node) error {
	if err := c.Members.Check(node); err != nil {
		return err
	}
	done, err := c.additions.Take(ctx, "", node.Name)
	if err != nil {
		return err
	}
	defer done()
	if node.Agent != "" {
		if err := c.Leadership.Take(ctx); err != nil {
			return err
		}
	}
	if _, known := c.Members.Get(node.Name); !known {
		if err := catalog.CheckNewName(node.Name); err != nil { // before the engine is marked as this cluster's
			return err
		}
		if err := c.Engines.CheckNew(ctx, node, c.checkAdded); err != nil {
			return err
		}
	}
	added := false
	err = c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		added = false
		for _, known := range doc.Members {
			if known.Node == node {
				return nil
			}
			if known.Name == node.Name {
				return nameTaken(known.Node)
			}
		}
		if err := catalog.CheckNewName(node.Name); err != nil {
			return err
		}
		doc.Members = append(doc.Members, cluster.Member{Node: node, Membership: cluster.Active})
		doc.SetAgent(node.Name, "", node.Agent)
		added = true
		return nil
	})
	if err != nil {
		return err
	}
	if added {
		c.log.Info("node_added", "node", node.Name, "addr", node.Addr)
		if len(c.Engines.StandaloneBuckets(node.Name)) > 0 { // if the janitor cannot run now, it does later
			_, _ = c.Repair(ctx)
		}
	}
	return nil
}

// nameTaken is the error for adding a node whose name is already in use. Its value is the existing
// member.
type nameTaken cluster.Node

func (e nameTaken) Error() string {
	return fmt.Sprintf("%v: node name %q is taken by %s", cluster.ErrInvalidSetting, e.Name, e.Addr)
}

func (e nameTaken) Is(target error) bool {
	return target == cluster.ErrExists || target == cluster.ErrInvalidSetting
}

// warmUpInterval is the time between two attempts to add back a node that is loading its buckets.
const warmUpInterval = 500 * time.Millisecond

// AddBack implements Cluster.AddBack. Other operations can run while it waits for the
// node's warm-up.
func (c *Control) AddBack(ctx context.Context, name string, edit func(*cluster.Member)) error {
	buckets, err := c.Buckets.Choose(ctx, nil)
	if err != nil {
		return err
	}
	return c.Warmups.Await(ctx, name, buckets, func(loading context.Context) error {
		for { // an attempt uses ctx, so that the warm-up's timeout doesn't interrupt it
			err := c.checkBeforeYield(ctx, name)
			if err == nil {
				work := func(ctx context.Context) (any, error) { return nil, c.addBack(ctx, name, edit) }
				err = c.call(ctx, urgentCall{operationCall{work: work}})
			}
			// An engine that has just answered is not gone, even if the health check
			// hasn't seen it yet.
			gone := !errors.Is(err, mcbp.StatusTemporaryFailure) &&
				slices.ContainsFunc(c.NodeStatuses(), func(n cluster.NodeStatus) bool { return n.Node == name && n.Gone() })
			if !nodes.MayBeWarmingUp(err) || gone {
				return err
			}
			if !timing.Sleep(loading, warmUpInterval) {
				return errors.Join(err, context.Cause(ctx))
			}
		}
	})
}

func (c *Control) addBack(ctx context.Context, name string, edit func(*cluster.Member)) error {
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return err
	}
	if err := c.Demoter.DemoteBeforeAddBack(ctx, name, docs); err != nil {
		return err
	}
	if member, _ := c.Members.Member(name); member.Membership == cluster.FailedOver {
		c.Planner.Health.CheckClocks(ctx, "", []string{name}) // if this fails, the rebalance reads the clock again
		if err := c.Planner.Health.Node(name).ClockError(); err != nil {
			return err
		}
	}
	returns := false
	err = c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		i, err := doc.Known(name)
		if err != nil {
			return err
		}
		returns = doc.Members[i].Membership != cluster.Active
		uncovered := func(b store.BucketDoc) bool {
			return planner.LacksReplicas(b) && slices.Contains(doc.Healing.Return(name).Without, b.Name)
		}
		if returns && !slices.ContainsFunc(docs, uncovered) {
			doc.Healing.EndRebuild(time.Now(), name+" was added back, so the replicas are left to the next rebalance")
		}
		if returns {
			doc.SetRejoining(name, docs)
		}
		doc.Healing.EndReturn(name)
		doc.AddBack(i)
		edit(&doc.Members[i])
		if doc.Members[i].DiscardDiverged {
			doc.Discard(i, true)
		}
		return nil
	})
	if err != nil || !returns {
		return err
	}
	c.log.Info("node_added_back", "node", name)
	// A failover can be refused for some vbuckets, in which case the node is still a server of
	// their buckets. Start those buckets' workers on the node again.
	for _, doc := range docs {
		if slices.Contains(doc.Servers, name) {
			err = errors.Join(err, c.Workers.Start(ctx, doc.Name, []string{name}))
		}
	}
	return err
}

// Failover implements Cluster.Failover.
func (c *Control) Failover(ctx context.Context, request cluster.FailoverRequest) (_ *cluster.FailoverReport, err error) {
	wasCreating := c.IsCreatingBucket()
	defer func() {
		if errors.Is(err, nodes.ErrNotCompared) && (wasCreating || c.IsCreatingBucket()) {
			err = fmt.Errorf("a bucket is being created, so try again when it is ready: %w", err)
		}
	}()
	request.Nodes = lists.Union(request.Nodes)
	origin := cluster.OriginOf(ctx, request.Who, request.Reason)
	request.Who, request.Reason = origin.Who, origin.Reason
	if err := c.Failovers.Check(ctx, request); err != nil { // check first, so that a refused failover stops nothing
		return nil, err
	}
	report, err := actors.Call[*cluster.FailoverReport](ctx, c.orchestrator(), c.failoverCall(catalog.Requested(request)))
	if err != nil {
		return nil, err
	}
	return c.withWarning(ctx, *report), nil
}

func (c *Control) withWarning(ctx context.Context, report cluster.FailoverReport) *cluster.FailoverReport {
	lost := map[string][]uint16{}
	for _, b := range report.Buckets {
		lost[b.Name] = b.Lost
	}
	report.Warning = c.Planner.FailoverWarning(ctx, report.Nodes, lost)
	for _, b := range report.Buckets {
		if len(b.InDoubt) > 0 {
			report.Warning = strings.TrimSpace(report.Warning + "\n" + b.Name + ": " + findings.Promoted(b.InDoubt))
		}
	}
	return &report
}

// AsFailover stops any running rebalance, and then calls the given function. While that function
// runs, the orchestrator treats it as a failover of the given nodes, and starts no other operation.
func (c *Control) AsFailover(ctx context.Context, nodes []string, work func(context.Context) (any, error)) (any, error) {
	return c.orchestrator().Call(ctx, operationCall{failing: nodes, work: work})
}

func (c *Control) failoverCall(request catalog.Failover) operationCall {
	return operationCall{failing: request.Nodes, work: func(ctx context.Context) (any, error) { return c.Failovers.Run(ctx, request) }}
}

// refuseWaiting refuses to rebalance a bucket that is waiting for a failed-over node to return, for
// example because the failover skipped that bucket. A rebalance would either fail, or remove the
// bucket's data from the node.
func (c *Control) refuseWaiting(ctx context.Context, request cluster.Request) error {
	if len(c.Members.FailedOver()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Limits.Apply)
	defer cancel()
	if request.Plan != nil {
		request.Buckets = planner.BucketNames(request.Plan)
	}
	docs, err := c.Buckets.List(ctx)
	for _, doc := range docs {
		awaited := c.Members.AwaitedBy(doc)
		if len(request.Buckets) > 0 && !slices.Contains(request.Buckets, doc.Name) {
			awaited = lists.Intersect(awaited, request.Remove)
		}
		if len(awaited) > 0 {
			return fmt.Errorf("bucket %q still has copies on %s: %w",
				doc.Name, awaited[0], &cluster.NotActiveError{Node: awaited[0], Membership: cluster.FailedOver})
		}
	}
	return err
}

// CheckFailover implements Cluster.CheckFailover.
func (c *Control) CheckFailover(ctx context.Context, request cluster.FailoverRequest) (*cluster.FailoverReport, error) {
	request.Nodes = lists.Union(request.Nodes)
	if state, err := c.State(ctx); err != nil || state == cluster.FailingOver {
		return nil, cmp.Or(err, cluster.ErrFailoverRunning)
	}
	report, err := c.Failovers.DryRun(ctx, request)
	if err != nil {
		return nil, err
	}
	return c.withWarning(ctx, *report), nil
}

// CheckGracefulFailover implements Cluster.CheckGracefulFailover.
func (c *Control) CheckGracefulFailover(ctx context.Context, names []string) (*cluster.FailoverReport, error) {
	if err := c.checkIdle(ctx); err != nil {
		return nil, err
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		for _, server := range doc.Servers {
			if node := c.Planner.Health.Node(server); node.State == cluster.NodeDown {
				return nil, nodes.DownError(nodes.NodeStatus(node), nil)
			}
		}
	}
	if err := c.checkFindings(ctx, names); err != nil {
		return nil, err
	}
	return c.CheckFailover(ctx, cluster.FailoverRequest{Nodes: names, Force: true})
}

// checkFindings checks a graceful failover against the recorded findings about differing or
// unreadable copies. It refuses to let the nodes leave if that would promote a copy that may be
// wrong, or give up one that may be right.
func (c *Control) checkFindings(ctx context.Context, leaving []string) error {
	docs, err := c.Buckets.List(ctx)
	for _, doc := range docs {
		err = errors.Join(err, c.Planner.CheckFindings(ctx, doc, vbmap.GracefulFailover(doc.Map, leaving...), leaving))
	}
	return err
}

// GracefulFailover implements Cluster.GracefulFailover.
func (c *Control) GracefulFailover(ctx context.Context, nodes []string) (*Run, error) {
	if c.IsCreatingBucket() { // the check would refuse to fail that bucket over
		return nil, ErrBucketBeingCreated
	}
	nodes = lists.Union(nodes)
	// Force skips the check that the replicas to be promoted are on nodes with enough memory and
	// disk space. A graceful failover begins with a rebalance, which watches for full nodes itself.
	if err := c.Failovers.Check(ctx, cluster.FailoverRequest{Nodes: nodes, Force: true}); err != nil {
		return nil, err
	}
	if err := c.checkFindings(ctx, nodes); err != nil {
		return nil, err
	}
	warning := c.Planner.FailoverWarning(ctx, nodes, nil)
	return c.run(ctx, rebalancer.Order{Kind: rebalancer.GracefulFailover, Graceful: nodes, Warning: warning})
}

// Promote implements Cluster.Promote.
func (c *Control) Promote(ctx context.Context, bucket string, vb uint16, node string) error {
	return c.Exclusively(ctx, func(ctx context.Context) error { return c.Janitor.Promote(ctx, bucket, vb, node) })
}

// PromoteKept implements Cluster.PromoteKept.
func (c *Control) PromoteKept(ctx context.Context, bucket string, request cluster.KeptPromotion) (cluster.Divergence, error) {
	promote := func(ctx context.Context) (any, error) { return c.Janitor.PromoteKept(ctx, bucket, request) }
	return actors.Call[cluster.Divergence](ctx, c.orchestrator(), operationCall{work: promote})
}
