package trouble

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// RestartReason is the reason for the graceful failovers of a rolling restart. Commands before 1.3
// recognise those failovers by it, so it mustn't change.
const RestartReason = "rolling restart"

// allowForRestart returns the advice in the status, adapted to an unfinished rolling restart, if
// there is one. It adds advice on how to finish the restart. If the restart has failed a node over,
// it also removes the usual advice to add that node back or to rebalance, which would leave the
// restart half done.
func allowForRestart(s cluster.Status) []cluster.Remedy {
	out := takenOut(s)
	if out == "" && !s.RollingRestart.Unfinished {
		return s.Advice
	}
	replaced := []string{advice.FailedOver(out).Command, advice.TooFewReplicas().Command, advice.RebuildFirst().Command}
	others := slices.DeleteFunc(slices.Clone(s.Advice), func(r cluster.Remedy) bool {
		return out != "" && slices.Contains(replaced, r.Command)
	})
	return append(others, cluster.Remedy(advice.UnfinishedRestart(out, restartFlags(s.RollingRestart)...)))
}

func restartFlags(restart cluster.RollingRestart) (flags []string) {
	if restart.Run {
		flags = append(flags, "--run")
	}
	if restart.Reboot {
		flags = append(flags, "--reboot")
	}
	if restart.InPlace {
		flags = append(flags, "--in-place")
	}
	return flags
}

// takenOut returns the node that a rolling restart has failed over, or "".
func takenOut(s cluster.Status) string {
	candidates := []string{s.RollingRestart.Node}
	// Before 1.3, the record of a rolling restart didn't name the node. Fall back on the cluster's
	// last report, if that is about a graceful failover that the restart requested.
	if last := s.LastReport; s.RollingRestart.Node == "" && last != nil &&
		last.Type == cluster.GracefulFailoverType && last.Reason == RestartReason {
		candidates = last.Nodes.Eject
	}
	for _, m := range s.Members {
		if m.Membership == cluster.FailedOver && slices.Contains(candidates, m.Name) {
			return m.Name
		}
	}
	return ""
}
