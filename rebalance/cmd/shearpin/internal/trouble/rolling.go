package trouble

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// RollingRestart is the reason in the report of a rolling restart's graceful failover.
const RollingRestart = "rolling restart"

// allowForRestart returns the manager's advice, which knows nothing of rolling restarts. If one has
// taken a node out, adding the node back or rebalancing would leave that work half done.
func allowForRestart(s cluster.Status) []cluster.Remedy {
	last := s.LastReport
	if last == nil || last.Type != cluster.GracefulFailoverType || last.Reason != RollingRestart {
		return s.Advice
	}
	for _, m := range s.Members {
		if m.Membership == cluster.FailedOver && slices.Contains(last.Nodes.Eject, m.Name) {
			replaced := []advice.Advice{advice.FailedOver(m.Name), advice.TooFewReplicas(), advice.RebuildFirst()}
			others := slices.DeleteFunc(slices.Clone(s.Advice), func(r cluster.Remedy) bool {
				return slices.Contains(replaced, advice.Advice(r))
			})
			return append(others, cluster.Remedy(advice.UnfinishedRestart(m.Name)))
		}
	}
	return s.Advice
}
