package failover

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

var errNoNodes = errors.New("rebalance: no nodes to fail over")

// Check returns why a failover must not start. It changes nothing.
func (f *Failovers) Check(ctx context.Context, request cluster.FailoverRequest) error {
	return f.check(ctx, request, f.query(ctx, true))
}

// lossFinder returns what the remaining copies of a bucket may lack if some nodes are gone.
type lossFinder func(doc store.BucketDoc, gone []string) ([]cluster.PossibleLoss, error)

// query asks the nodes. Unless this is a dry run, it records what the copies have.
func (f *Failovers) query(ctx context.Context, dryRun bool) lossFinder {
	return func(doc store.BucketDoc, gone []string) ([]cluster.PossibleLoss, error) {
		return f.Repairer.PossibleLosses(ctx, doc, gone, f.up, dryRun)
	}
}

func (f *Failovers) check(ctx context.Context, request cluster.FailoverRequest, missing lossFinder) error {
	if len(request.Nodes) == 0 {
		return errNoNodes
	}
	if !request.Force {
		docs, err := f.Buckets.List(ctx)
		if err != nil {
			return err
		}
		if err := checkSuccessors(docs, request.Nodes, func(node string) cluster.NodeStatus { return nodes.NodeStatus(f.Health.Node(node)) }); err != nil {
			return err
		}
	}
	return f.safe(ctx, request, missing)
}

// checkSuccessors returns a *[cluster.FullNodesError] if a failover would make vbuckets read-only that can be written to now.
func checkSuccessors(docs []store.BucketDoc, leaving []string, status func(node string) cluster.NodeStatus) error {
	refused := &cluster.FullNodesError{}
	full := map[string]cluster.NodeStatus{}
	for _, doc := range docs {
		for _, chain := range doc.Map {
			successors := lists.Exclude(chain.Members(), leaving...)
			active := status(chain.Active())
			takesWrites := active.State == cluster.NodeUp && active.Problem == ""
			if !slices.Contains(leaving, active.Node) || !takesWrites || len(successors) == 0 ||
				slices.ContainsFunc(successors, func(node string) bool { return status(node).Problem != cluster.NodeFull }) {
				continue
			}
			refused.Nodes = lists.Union(refused.Nodes, []string{active.Node})
			for _, node := range successors {
				full[node] = status(node)
			}
		}
	}
	for _, node := range lists.SortedKeys(full) {
		refused.Full = append(refused.Full, full[node])
	}
	if len(full) > 0 {
		return refused
	}
	return nil
}

// safe is the part of Check that protects data, and is repeated when the failover runs.
func (f *Failovers) safe(ctx context.Context, request cluster.FailoverRequest, missing lossFinder) error {
	if _, err := f.Members.Named(request.Nodes); err != nil {
		return err
	}
	if len(lists.Exclude(settings.NamesOf(f.Members.Active()), request.Nodes...)) == 0 {
		return cluster.ErrNoNodesLeft
	}
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if err := f.Guard.Pass(ctx, nodes.Change, doc.Name, ""); err != nil {
			return err
		}
	}
	if request.AllowUnsafe {
		return nil
	}
	unsafe, err := f.losses(docs, request.Nodes, func(doc store.BucketDoc, gone []string) ([]cluster.PossibleLoss, error) {
		losses, err := missing(doc, gone)
		return slices.DeleteFunc(losses, func(l cluster.PossibleLoss) bool { return request.RiskDurable && l.Since.IsZero() }), err
	})
	if err != nil {
		return err
	}
	if unsafe != nil {
		return unsafe
	}
	return f.stoppable(ctx, request.Nodes)
}

// KnownLosses returns what a failover of nodes would lose, or nil. It goes by the last poll of the copies, and queries no node.
func (f *Failovers) KnownLosses(ctx context.Context, docs []store.BucketDoc, nodes []string) (*cluster.UnsafeFailover, error) {
	return f.losses(docs, nodes, func(doc store.BucketDoc, gone []string) ([]cluster.PossibleLoss, error) {
		return f.Repairer.KnownLosses(ctx, doc, gone, f.up)
	})
}

// losses includes the nodes of incomplete earlier failovers, which would be completed too.
func (f *Failovers) losses(docs []store.BucketDoc, nodes []string, missing lossFinder) (*cluster.UnsafeFailover, error) {
	failedOver := settings.NamesOf(f.Members.FailedOver())
	nodes = lists.Union(nodes, catalog.InMaps(docs, failedOver))
	unsafe := &cluster.UnsafeFailover{Nodes: nodes, Lost: map[string][]uint16{}, Incomplete: map[string][]cluster.PossibleLoss{}}
	for _, doc := range docs {
		if !slices.ContainsFunc(nodes, func(node string) bool { return catalog.Needs(doc, node) }) {
			continue
		}
		for vb, chain := range doc.Map {
			if len(chain.Members()) > 0 && len(lists.Exclude(chain, nodes...)) == 0 {
				unsafe.Lost[doc.Name] = append(unsafe.Lost[doc.Name], uint16(vb))
			}
		}
		losses, err := missing(doc, lists.Union(nodes, failedOver))
		if err != nil {
			return nil, err
		}
		if len(losses) > 0 {
			unsafe.Incomplete[doc.Name] = losses
		}
	}
	if len(unsafe.Lost)+len(unsafe.Incomplete) == 0 {
		return nil, nil //nolint:nilnil // nothing would be lost
	}
	return unsafe, nil
}

func (f *Failovers) up(node string) bool { return f.Health.Node(node).State != cluster.NodeDown }

// pollInterval is the time between two checks of nodes while it is not clear yet whether they serve clients.
const pollInterval = 100 * time.Millisecond

// stoppable returns a *[cluster.StillServing] if nodes could go on serving their clients. It may wait a while, because a node
// only counts as down after nothing has been heard from it for some time.
func (f *Failovers) stoppable(ctx context.Context, nodes []string) error {
	for known := time.Now().Add(2 * f.Limits.Frozen); ; {
		serving, unsure := []string(nil), false
		for _, name := range nodes {
			if is := f.Health.Node(name); is.State != cluster.NodeDown && f.Fleet.Away(ctx, name) {
				serving = append(serving, name)
				unsure = unsure || is.Problem != cluster.NodeNoAgent
			}
		}
		if len(serving) == 0 {
			return nil
		}
		if !unsure || time.Now().After(known) {
			return &cluster.StillServing{Nodes: serving}
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
