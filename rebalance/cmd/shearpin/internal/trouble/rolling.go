package trouble

import (
	"regexp"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const (
	rollingRestart = "rolling restart"
	// maxCommand keeps a reason below the 1,000 bytes that managers accept.
	maxCommand = 900
)

// unfitToShow matches commands with a script, which may contain secrets, and those that aren't one
// plain line.
var unfitToShow = regexp.MustCompile(` --run|[^ -~]`)

// RestartReason returns the reason for the graceful failover of a rolling restart. It includes the
// restart's command line, if everybody who may read the status can be shown that.
func RestartReason(command string) string {
	if command == "" || len(command) > maxCommand || unfitToShow.MatchString(command) {
		return rollingRestart
	}
	return rollingRestart + ": " + command
}

// allowForRestart returns the manager's advice, which knows nothing of rolling restarts. If one has
// taken a node out, adding the node back or rebalancing would leave that work half done.
func allowForRestart(s cluster.Status) []cluster.Remedy {
	last := s.LastReport
	if last == nil || last.Type != cluster.GracefulFailoverType {
		return s.Advice
	}
	work, command, _ := strings.Cut(last.Reason, ": ")
	if work != rollingRestart {
		return s.Advice
	}
	for _, m := range s.Members {
		if m.Membership == cluster.FailedOver && slices.Contains(last.Nodes.Eject, m.Name) {
			replaced := []advice.Advice{advice.FailedOver(m.Name), advice.TooFewReplicas(), advice.RebuildFirst()}
			others := slices.DeleteFunc(slices.Clone(s.Advice), func(r cluster.Remedy) bool {
				return slices.Contains(replaced, advice.Advice(r))
			})
			return append(others, cluster.Remedy(advice.UnfinishedRestart(m.Name, command)))
		}
	}
	return s.Advice
}
