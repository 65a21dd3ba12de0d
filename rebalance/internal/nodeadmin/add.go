package nodeadmin

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
)

// AddNode implements Cluster.AddNode.
func (a *Admin) AddNode(ctx context.Context, node cluster.Node) error {
	if err := a.Members.Check(node); err != nil {
		return err
	}
	done, err := a.additions.Take(ctx, "", node.Name)
	if err != nil {
		return err
	}
	defer done()
	if node.Agent != "" {
		if err := a.Leadership.Take(ctx); err != nil {
			return err
		}
	}
	if _, known := a.Members.Get(node.Name); !known {
		if err := a.Engines.CheckNew(ctx, node, a.checkAdded); err != nil {
			return err
		}
	}
	added := false
	err = a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		added = false
		for _, known := range doc.Members {
			if known.Node == node {
				return nil
			}
			if known.Name == node.Name {
				return nameTaken(known.Node)
			}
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
		a.Log.Info("node_added", "node", node.Name, "addr", node.Addr)
		if len(a.Engines.StandaloneBuckets(node.Name)) > 0 { // if the janitor cannot run now, it does later
			_, _ = a.Orchestrator.Repair(ctx)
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
