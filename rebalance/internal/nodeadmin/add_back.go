package nodeadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// warmUpInterval is the time between two attempts to add back a node that is loading its buckets.
const warmUpInterval = 500 * time.Millisecond

// AddBack implements Cluster.AddBack. Other operations can run while it waits for the
// node's warm-up.
func (a *Admin) AddBack(ctx context.Context, name string, edit func(*cluster.Member)) error {
	buckets, err := a.Buckets.Choose(ctx, nil)
	if err != nil {
		return err
	}
	return a.Warmups.Await(ctx, name, buckets, func(loading context.Context) error {
		for { // an attempt uses ctx, so that the warm-up's timeout doesn't interrupt it
			err := a.checkBeforeYield(ctx, name)
			if err == nil {
				err = a.Orchestrator.Urgently(ctx, func(ctx context.Context) error { return a.addBack(ctx, name, edit) })
			}
			// An engine that has just answered is not gone, even if the health check
			// hasn't seen it yet.
			gone := !errors.Is(err, mcbp.StatusTemporaryFailure) &&
				slices.ContainsFunc(a.NodeStatuses(), func(n cluster.NodeStatus) bool { return n.Node == name && n.Gone() })
			if !nodes.MayBeWarmingUp(err) || gone {
				return err
			}
			if !timing.Sleep(loading, warmUpInterval) {
				return errors.Join(err, context.Cause(ctx))
			}
		}
	})
}

func (a *Admin) addBack(ctx context.Context, name string, edit func(*cluster.Member)) error {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	if err := a.Demoter.DemoteBeforeAddBack(ctx, name, docs); err != nil {
		return err
	}
	if member, _ := a.Members.Member(name); member.Membership == cluster.FailedOver {
		a.Health.CheckClocks(ctx, "", []string{name}) // if this fails, the rebalance reads the clock again
		if err := a.Health.Node(name).ClockError(); err != nil {
			return err
		}
	}
	returns := false
	err = a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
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
	a.Log.Info("node_added_back", "node", name)
	// A failover can be refused for some vbuckets, in which case the node is still a server of
	// their buckets. Start those buckets' workers on the node again.
	for _, doc := range docs {
		if slices.Contains(doc.Servers, name) {
			err = errors.Join(err, a.Workers.Start(ctx, doc.Name, []string{name}))
		}
	}
	return err
}

// checkBeforeYield returns an error if it is already clear that a node can't be added back, for
// example because it is down. Adding a node back stops an automatic rebuild or failback, so
// checking first avoids stopping one in vain.
func (a *Admin) checkBeforeYield(ctx context.Context, name string) error {
	if err := a.Orchestrator.CheckYielding(ctx); err != nil || a.Orchestrator.CurrentRun() == nil {
		return err
	}
	if _, err := a.Members.Named([]string{name}); err != nil {
		return err
	}
	for range rechecks {
		if a.checkPresent(name) == nil {
			return nil
		}
		health.CheckNow(a.System, []string{name})
		if !timing.Sleep(ctx, recheckInterval) {
			return context.Cause(ctx)
		}
	}
	return a.checkPresent(name)
}

// [Admin.checkBeforeYield] polls a node for a few seconds before giving up on it, because the
// node may have just started.
const (
	rechecks        = 12
	recheckInterval = 250 * time.Millisecond
)

// checkPresent returns an error if a node is gone or warming up.
func (a *Admin) checkPresent(name string) error {
	for _, n := range a.NodeStatuses() {
		switch {
		case n.Node != name:
		case n.Problem == cluster.NodeWarmingUp:
			return &cluster.NodeError{Node: name, Err: fmt.Errorf("%s: %w", n.Reason, mcbp.StatusTemporaryFailure)}
		case n.Gone():
			return &cluster.NodeError{Node: name, Err: nodes.DownError(n, nil)}
		}
	}
	return nil
}
