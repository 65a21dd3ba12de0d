package inspect

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/health"
)

// adviceForRoom returns advice on making room for missing replicas that don't fit into their
// bucket's memory quota. It only does so if the status advises a rebalance to build those replicas,
// because that rebalance would be refused.
func (in *Inspector) adviceForRoom(status cluster.Status) (ways []cluster.Remedy) {
	if !slices.ContainsFunc(status.Advice, func(r cluster.Remedy) bool { return r.Command == advice.TooFewReplicas().Command }) {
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
			crowded, ways = append(crowded, b.Name), append(ways, cluster.Remedy(advice.QuotaForReplicas(b.Name, quota)))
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
	return append(remedies(advice.NeededNodesDown(down, "the other nodes have no room for all replicas of "+advice.Buckets(crowded))),
		ways...)
}
