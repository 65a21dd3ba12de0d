package orchestrator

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
func (c *Control) RemoveNode(ctx context.Context, name string, removal cluster.Removal) error {
	// Let the node load its buckets beforehand, because no failover can run during the removal. The
	// removal repeats these steps, and reports their errors.
	if c.checkUnused(ctx, name) == nil && !c.Planner.Health.Node(name).Gone() {
		docs, _ := c.oldCopiesOn(ctx, name)
		_ = c.Janitor.Load(ctx, name, docs)
	}
	return c.Exclusively(ctx, func(ctx context.Context) error {
		return c.removeNode(ctx, name, func() error { return c.saveOldCopies(ctx, name, removal) })
	})
}

// RemoveUnwanted removes a node for Cluster.Reconcile, which has already saved what can be saved,
// and has its own rules for the rest.
func (c *Control) RemoveUnwanted(ctx context.Context, name string) error {
	return c.Exclusively(ctx, func(ctx context.Context) error { return c.removeNode(ctx, name, func() error { return nil }) })
}

// checkUnused returns an error if a bucket still depends on a node.
func (c *Control) checkUnused(ctx context.Context, name string) error {
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, name) }); i >= 0 {
		return &cluster.NodeInUseError{Node: name, Bucket: docs[i].Name}
	}
	return c.checkFindings(ctx, []string{name})
}

// oldCopiesOn returns the buckets in which a node may have changes that no other node has, and that
// are worth keeping.
func (c *Control) oldCopiesOn(ctx context.Context, name string) (old []store.BucketDoc, err error) {
	if errors.As(c.Guard.Problem(nodes.Look, "", name), new(*cluster.TwoNamesError)) {
		return nil, nil // the engine stays in the cluster under its other name
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		if !c.Members.MayHaveOldCopies(doc.Name, name) {
			continue
		}
		config, err := c.Creator.Config(ctx, doc.Name)
		if err != nil {
			return nil, err
		}
		if !c.Rebalances.CanSpare(config, name) {
			old = append(old, doc)
		}
	}
	return old, nil
}

// saveOldCopies saves the changes that only a node has. It fails if data may be lost with the node,
// unless the removal allows that.
func (c *Control) saveOldCopies(ctx context.Context, name string, removal cluster.Removal) error {
	docs, err := c.oldCopiesOn(ctx, name)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if lost := lostIn(doc); lost != nil && !removal.AllowLoss {
			return fmt.Errorf("%d vbuckets of %q are lost, and %s may have their data: add it back and rebalance, or, %w",
				len(lost), doc.Name, name, cluster.ErrLossNotAllowed)
		}
	}
	for _, doc := range docs {
		switch err := c.saveBucket(ctx, doc, name); {
		case err == nil:
		case ctx.Err() != nil:
			return err
		case !removal.AllowLoss:
			return fmt.Errorf("%s may have changes to %q that no other node has, and they can't be saved: %w; %w",
				name, doc.Name, err, cluster.ErrLossNotAllowed)
		default:
			c.log.Warn("diverged_changes_not_saved", "node", name, "bucket", doc.Name, "err", err)
		}
	}
	return nil
}

// saveBucket saves a node's diverged changes to a bucket, and its whole copies of lost vbuckets.
func (c *Control) saveBucket(ctx context.Context, doc store.BucketDoc, name string) error {
	if node := c.Planner.Health.Node(name); node.Gone() {
		return fmt.Errorf("it is down (%s)", node.Reason)
	}
	if err := c.Janitor.Load(ctx, name, []store.BucketDoc{doc}); err != nil {
		return err
	}
	err := c.Janitor.SaveDiverged(ctx, doc, name)
	if lost := lostIn(doc); lost != nil {
		err = errors.Join(err, c.Janitor.SaveDiverged(ctx, doc, name, lost...))
	}
	return err
}

func lostIn(doc store.BucketDoc) (lost []uint16) {
	for vb, chain := range doc.Map {
		if len(chain.Members()) == 0 {
			lost = append(lost, uint16(vb))
		}
	}
	return lost
}

// removeNode removes a node from the cluster. No other operation may be running. It calls save once
// nothing else stands in the way.
func (c *Control) removeNode(ctx context.Context, name string, save func() error) error {
	if err := c.dropDuplicateName(ctx, name); err != nil {
		return err
	}
	if err := c.checkUnused(ctx, name); err != nil {
		return err
	}
	if err := c.Unknown.CheckRemoval(ctx, name); err != nil {
		return err
	}
	if err := save(); err != nil {
		return err
	}
	if node, ok := c.Members.Get(name); ok && c.Guard.Problem(nodes.Leave, "", name) == nil {
		c.Engines.Release(ctx, node)
	}
	err := c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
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
		c.Retirer.DismissAgents(ctx)
		c.Engines.Forget(name)
		c.log.Info("node_removed", "node", name)
	}
	return err
}

// dropDuplicateName prepares the removal of a member whose address leads to the same KV engine as
// that of another, active member. In all buckets, it replaces the given name with the other
// member's name. It does nothing if there is no such member.
func (c *Control) dropDuplicateName(ctx context.Context, name string) error {
	var names *cluster.TwoNamesError
	if !errors.As(c.Guard.Problem(nodes.Look, "", name), &names) {
		return nil
	}
	stays := lists.Exclude(names.Nodes, name)[0]
	if member, _ := c.Members.Member(stays); member.Membership != cluster.Active {
		return nil
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		if catalog.Needs(doc, name) {
			if err := c.mergeNames(ctx, doc.Name, name, stays); err != nil {
				return err
			}
		}
	}
	return nil
}

// mergeNames renames a node in a bucket's list of servers and in its maps, from the name gone to
// the name stays. It is used when both names turn out to lead to the same KV engine.
func (c *Control) mergeNames(ctx context.Context, bucket, gone, stays string) error {
	_, err := c.Buckets.Update(ctx, bucket, func(doc *store.BucketDoc) error {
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
	return c.Workers.Stop(ctx, bucket, gone)
}
