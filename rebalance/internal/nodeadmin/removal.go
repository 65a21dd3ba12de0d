package nodeadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file removes nodes from the cluster. A removal deletes nothing on the node, but nothing can
// bring the node's old copies back afterwards. So the changes that only they have are saved first.

// RemoveNode implements Cluster.RemoveNodeWith.
func (a *Admin) RemoveNode(ctx context.Context, name string, removal cluster.Removal) error {
	// Let the node load its buckets beforehand, because no failover can run during the removal. The
	// removal repeats these steps, and reports their errors.
	if a.checkUnused(ctx, name) == nil && !a.Health.Node(name).Gone() {
		docs, _ := a.oldCopiesOn(ctx, name)
		_ = a.Janitor.Load(ctx, name, docs)
	}
	return a.Orchestrator.Exclusively(ctx, func(ctx context.Context) error { return a.RemoveInTurn(ctx, name, removal) })
}

// RemoveInTurn is [Admin.RemoveNode] for a caller that already keeps other operations out.
func (a *Admin) RemoveInTurn(ctx context.Context, name string, removal cluster.Removal) error {
	return a.removeNode(ctx, name, func() error { return a.saveOldCopies(ctx, name, removal) })
}

// RemoveUnwanted removes a node for Cluster.Reconcile, which has already saved what can be saved,
// and has its own rules for the rest.
func (a *Admin) RemoveUnwanted(ctx context.Context, name string) error {
	return a.Orchestrator.Exclusively(ctx, func(ctx context.Context) error { return a.removeNode(ctx, name, func() error { return nil }) })
}

// checkUnused returns an error if a bucket still depends on a node.
func (a *Admin) checkUnused(ctx context.Context, name string) error {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, name) }); i >= 0 {
		return &cluster.NodeInUseError{Node: name, Bucket: docs[i].Name}
	}
	return a.checkFindings(ctx, []string{name})
}

// oldCopiesOn returns the buckets in which a node may have changes that no other node has, and that
// are worth keeping.
func (a *Admin) oldCopiesOn(ctx context.Context, name string) (old []store.BucketDoc, err error) {
	if errors.As(a.Guard.Problem(nodes.Look, "", name), new(*cluster.TwoNamesError)) {
		return nil, nil // the engine stays in the cluster under its other name
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		if !a.Members.MayHaveOldCopies(doc.Name, name) {
			continue
		}
		config, err := a.Creator.Config(ctx, doc.Name)
		if err != nil {
			return nil, err
		}
		if !a.Rebalances.CanSpare(config, name) {
			old = append(old, doc)
		}
	}
	return old, nil
}

// saveOldCopies saves the changes that only a node has. It fails if data may be lost with the node,
// unless the removal allows that.
func (a *Admin) saveOldCopies(ctx context.Context, name string, removal cluster.Removal) error {
	docs, err := a.oldCopiesOn(ctx, name)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if lost := catalog.Lost(doc); lost != nil && !removal.AllowLoss {
			return fmt.Errorf("%d vbuckets of %q are lost, and %s may have their data: add it back and rebalance, or, %w",
				len(lost), doc.Name, name, cluster.ErrLossNotAllowed)
		}
	}
	for _, doc := range docs {
		switch err := a.saveBucket(ctx, doc, name); {
		case err == nil:
		case ctx.Err() != nil:
			return err
		case !removal.AllowLoss:
			return fmt.Errorf("%s may have changes to %q that no other node has, and they can't be saved: %w; %w",
				name, doc.Name, err, cluster.ErrLossNotAllowed)
		default:
			a.Log.Warn("diverged_changes_not_saved", "node", name, "bucket", doc.Name, "err", err)
		}
	}
	return nil
}

// isDrained reports whether a node has left all its writes to the other nodes in a graceful
// failover, and a new poll shows that those nodes still serve the bucket without a known loss.
func (a *Admin) isDrained(ctx context.Context, doc store.BucketDoc, name string) bool {
	member, _ := a.Members.Member(name)
	if !member.Drained || catalog.Lost(doc) != nil || a.Repairer.Watch(ctx, doc) != nil {
		return false
	}
	safety, err := a.Repairer.Safety(ctx, doc, func(string) bool { return true })
	return err == nil && len(safety.Unpolled) == 0 && len(safety.Losses) == 0 && safety.Dead == 0
}

// saveBucket saves a node's diverged changes to a bucket, and its whole copies of lost vbuckets.
func (a *Admin) saveBucket(ctx context.Context, doc store.BucketDoc, name string) error {
	if err := a.load(ctx, doc, name); err != nil {
		if a.isDrained(ctx, doc, name) {
			return nil
		}
		return err
	}
	err := a.Janitor.SaveDiverged(ctx, doc, name)
	if lost := catalog.Lost(doc); lost != nil {
		err = errors.Join(err, a.Janitor.SaveDiverged(ctx, doc, name, lost...))
	}
	return err
}

func (a *Admin) load(ctx context.Context, doc store.BucketDoc, name string) error {
	if node := a.Health.Node(name); node.Gone() {
		return fmt.Errorf("it is down (%s)", node.Reason)
	}
	return a.Janitor.Load(ctx, name, []store.BucketDoc{doc})
}

// removeNode removes a node from the cluster. No other operation may be running. It calls save once
// nothing else stands in the way.
func (a *Admin) removeNode(ctx context.Context, name string, save func() error) error {
	if err := a.dropDuplicateName(ctx, name); err != nil {
		return err
	}
	if err := a.checkUnused(ctx, name); err != nil {
		return err
	}
	if err := a.Unknown.CheckRemoval(ctx, name); err != nil {
		return err
	}
	if err := save(); err != nil {
		return err
	}
	if node, ok := a.Members.Get(name); ok && a.Guard.Problem(nodes.Leave, "", name) == nil {
		a.Engines.Release(ctx, node)
	}
	err := a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		i, err := doc.Known(name)
		if err != nil {
			return err
		}
		doc.SetAgent(name, doc.Members[i].Agent, "")
		doc.Members = slices.Delete(doc.Members, i, i+1)
		doc.Healing.Leaving.Nodes = lists.Exclude(doc.Healing.Leaving.Nodes, name)
		doc.Healing.EndReturn(name)
		doc.SetRejoining(name, nil)
		return nil
	})
	if err == nil {
		a.Retirer.DismissAgents(ctx)
		a.Engines.Forget(name)
		a.Log.Info("node_removed", "node", name)
	}
	return err
}

// dropDuplicateName prepares the removal of a member whose address leads to the same KV engine as
// that of another, active member. In all buckets, it replaces the given name with the other
// member's name. It does nothing if there is no such member.
func (a *Admin) dropDuplicateName(ctx context.Context, name string) error {
	var names *cluster.TwoNamesError
	if !errors.As(a.Guard.Problem(nodes.Look, "", name), &names) {
		return nil
	}
	stays := lists.Exclude(names.Nodes, name)[0]
	if member, _ := a.Members.Member(stays); member.Membership != cluster.Active {
		return nil
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if catalog.Needs(doc, name) {
			if err := a.mergeNames(ctx, doc.Name, name, stays); err != nil {
				return err
			}
		}
	}
	return nil
}

// mergeNames renames a node in a bucket's list of servers and in its maps, from the name gone to
// the name stays. It is used when both names turn out to lead to the same KV engine.
func (a *Admin) mergeNames(ctx context.Context, bucket, gone, stays string) error {
	_, err := a.Buckets.Update(ctx, bucket, func(doc *store.BucketDoc) error {
		rename := func(node string) string {
			if node == gone {
				return stays
			}
			return node
		}
		servers := slices.Clone(doc.Servers)
		for i, server := range servers {
			servers[i] = rename(server)
		}
		doc.Servers = lists.Union(servers)
		for _, m := range []vbmap.Map{doc.Map, doc.Target} {
			for vb, chain := range m {
				if !chain.Contains(gone) {
					continue
				}
				merged := vbmap.Chain{rename(chain.Active())}
				for _, replica := range chain.Replicas() {
					if replica = rename(replica); !merged.Contains(replica) {
						merged = append(merged, replica)
					}
				}
				m[vb] = merged.Aligned(len(chain))
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.Workers.Stop(ctx, bucket, gone)
}
