package inspect

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// offerRebuild adds the advice to rebuild the missing replicas on the surviving nodes first, ahead
// of the advice to rebalance. That restores durable writes sooner than waiting for a new node to
// receive all the data.
//
// The advice is only added if the surviving nodes are enough for durable writes, and a replacement
// node has been or may be added. It isn't added if a failed-over node has been added back, because
// reusing that node's copies is faster.
func (in *Inspector) offerRebuild(ctx context.Context, docs []store.BucketDoc, ways []cluster.Remedy) []cluster.Remedy {
	i := slices.Index(ways, cluster.Remedy(advice.TooFewReplicas()))
	if i < 0 || in.AutoFailover.Status().Rebuild != nil {
		return ways
	}
	active := settings.NamesOf(in.Members.Active())
	for _, doc := range docs {
		survivors := doc.Map.Nodes()
		helps := func(chain vbmap.Chain) bool {
			return !insync.Durable(chain) && insync.Majority(len(survivors), len(chain))
		}
		replacing := len(in.Members.FailedOver()) > 0 || len(lists.Exclude(active, survivors...)) > 0
		if replacing && slices.ContainsFunc(doc.Map, helps) && !in.Orchestrator.HasAddedBack(ctx, doc) {
			return slices.Insert(ways, i, cluster.Remedy(advice.RebuildFirst()))
		}
	}
	return ways
}
