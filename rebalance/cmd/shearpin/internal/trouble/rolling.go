package trouble

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// RestartReason is the reason for the graceful failovers of a rolling restart.
const RestartReason = "rolling restart"

// allowForRestart adds an unfinished rolling restart to the manager's advice. If it has taken a
// node out, adding the node back or rebalancing would leave that work half done.
func allowForRestart(s cluster.Status) []cluster.Remedy {
	out := takenOut(s)
	if out == "" && !s.RollingRestart.Unfinished {
		return s.Advice
	}
	replaced := []advice.Advice{advice.FailedOver(out), advice.TooFewReplicas(), advice.RebuildFirst()}
	others := slices.DeleteFunc(slices.Clone(s.Advice), func(r cluster.Remedy) bool {
		return out != "" && slices.Contains(replaced, advice.Advice(r))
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

// takenOut returns the node that a rolling restart has failed over, or "". That also works with a
// manager before 0.9, which has no record of the restart.
func takenOut(s cluster.Status) string {
	last := s.LastReport
	if last == nil || last.Type != cluster.GracefulFailoverType || last.Reason != RestartReason {
		return ""
	}
	for _, m := range s.Members {
		if m.Membership == cluster.FailedOver && slices.Contains(last.Nodes.Eject, m.Name) {
			return m.Name
		}
	}
	return ""
}
