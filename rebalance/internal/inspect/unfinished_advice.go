package inspect

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// allowForUnfinishedWork returns the advice of a status, adapted to the work that was left
// unfinished: a rolling restart, a replacement of machines, or a rebalance that would fail again.
func allowForUnfinishedWork(s cluster.Status) []cluster.Remedy {
	ways := allowForRestart(s)
	if s.Replacement.Unfinished {
		ways = append(ways, problems.Remedy(cluster.ProblemReplacement, advice.UnfinishedReplacement()))
	}
	if !slices.ContainsFunc(ways, does(cluster.ActionRebalance, cluster.ActionRebuild, cluster.ActionRemove, cluster.ActionRecreate)) {
		return ways
	}
	return append(problems.BeforeRebalance(s), ways...)
}

// allowForRestart adds the advice on how to finish a rolling restart, if one is unfinished. If the
// restart has failed a node over, it also removes the usual advice to add that node back or to
// rebalance, which would leave the restart half done.
func allowForRestart(s cluster.Status) []cluster.Remedy {
	restart, ways, out := s.RollingRestart, s.Advice, ""
	if !restart.Unfinished {
		return ways
	}
	if isFailedOver(s.Members, restart.Node) {
		out = restart.Node
		rebalances := does(cluster.ActionRebalance, cluster.ActionRebuild)
		ways = slices.DeleteFunc(slices.Clone(ways), func(r cluster.Remedy) bool { return addsBack(r, out) || rebalances(r) })
	}
	var flags []string
	if restart.Run {
		flags = append(flags, "--run")
	}
	if restart.Reboot {
		flags = append(flags, "--reboot")
	}
	if restart.InPlace {
		flags = append(flags, "--in-place")
	}
	return append(ways, problems.Remedy(cluster.ProblemRollingRestart, advice.UnfinishedRestart(out, flags...)))
}
