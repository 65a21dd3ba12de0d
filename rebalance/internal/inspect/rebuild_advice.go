package inspect

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// offerRebuild inserts [advice.RebuildFirst] ahead of the advice to rebalance, if rebuilding the
// missing replicas on the surviving nodes would restore durable writes sooner than filling a new
// node.
func (in *Inspector) offerRebuild(ctx context.Context, docs []store.BucketDoc, ways []cluster.Remedy) []cluster.Remedy {
	i := slices.IndexFunc(ways, func(r cluster.Remedy) bool {
		return r.Kind == cluster.ProblemTooFewReplicas && r.Action == cluster.ActionRebalance
	})
	if i < 0 || in.AutoFailover.Status().Rebuild != nil {
		return ways
	}
	active := settings.NamesOf(in.Members.Active())
	for _, doc := range docs {
		survivors := doc.Map.Nodes()
		helps := func(chain vbmap.Chain) bool {
			return !insync.Durable(chain) && insync.Majority(len(survivors), len(chain))
		}
		// Only advise rebuilding first if a rebalance would have to fill a new node, which has been
		// or may yet be added. If a failed-over node has been added back, reusing its copies is
		// faster.
		replacing := len(in.Members.FailedOver()) > 0 || len(lists.Exclude(active, survivors...)) > 0
		if replacing && slices.ContainsFunc(doc.Map, helps) && !in.Orchestrator.HasAddedBack(ctx, doc) {
			return slices.Insert(ways, i, problems.Doing(cluster.ActionRebuild, cluster.ProblemTooFewReplicas, advice.RebuildFirst()))
		}
	}
	return ways
}
