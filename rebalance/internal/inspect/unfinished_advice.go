package inspect

import (
	"fmt"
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
	ways = append(chooseCopyFirst(s), ways...)
	if last := s.LastReport; last != nil && last.LoadError != "" {
		ways = append(problems.Remedies(cluster.ProblemUnfinished, advice.FixEngineFirst(last.LoadError)), ways...)
	}
	return ways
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

// chooseCopyFirst returns advice for a node that has diverged copies, which are copies with changes
// that their actives lack. A rebalance refuses to overwrite them, so the operator must first decide
// whether to keep them. It returns nil if no such decision is pending.
func chooseCopyFirst(s cluster.Status) []cluster.Remedy {
	for _, b := range s.Buckets {
		for _, c := range b.KeptChanges {
			isUndecided := func(m cluster.Member) bool {
				return m.Name == c.Node && m.Membership == cluster.Active && !m.DiscardDiverged
			}
			if slices.ContainsFunc(s.Members, isUndecided) {
				text := fmt.Sprintf("First choose whether to keep the diverged copies on %s, because a rebalance "+
					"that would overwrite them is refused; explain shows the choices for vb %d of %q", c.Node, c.VB, b.Name)
				return []cluster.Remedy{{Text: text, Kind: cluster.ProblemDiverged, Bucket: b.Name}}
			}
		}
	}
	return nil
}
