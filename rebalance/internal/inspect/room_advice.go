package inspect

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// adviceForRoom returns advice on making room for missing replicas that don't fit into their
// bucket's memory quota. It only does so if the status advises a rebalance to build those replicas,
// because that rebalance would be refused.
func (in *Inspector) adviceForRoom(status cluster.Status) (ways []cluster.Remedy) {
	if !slices.ContainsFunc(status.Advice, does(cluster.ActionRebalance)) {
		return nil
	}
	active, failedOver := in.Members.ByMembership()
	var crowded, down []string
	for _, b := range status.Buckets {
		if b.Map.Short == 0 {
			continue
		}
		memory := func(node string) health.Memory { return in.Health.Memory(node, b.Name) }
		if quota := capacity.QuotaForReplicas(b, len(active), memory); quota > 0 {
			crowded = append(crowded, b.Name)
			ways = append(ways, forBucket(cluster.ProblemTooFewReplicas, b.Name, advice.QuotaForReplicas(b.Name, quota)))
		}
	}
	for _, n := range failedOver {
		if in.Health.Node(n.Name).Gone() {
			down = append(down, n.Name)
		}
	}
	if len(crowded) == 0 || len(down) == 0 {
		return ways
	}
	start := advice.NeededNodesDown(down, "the other nodes have no room for all replicas of "+advice.Buckets(crowded))
	return append(problems.Remedies(cluster.ProblemTooFewReplicas, start), ways...)
}
