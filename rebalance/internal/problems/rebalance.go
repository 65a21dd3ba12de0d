package problems

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// ofRebalance explains why vbuckets are not moving. It only recommends a rebalance if none of the
// other problems needs attention first. For example, a rebalance would fail while nodes are down.
func ofRebalance(s cluster.Status, others List) (all List) {
	if s.Progress != nil && s.Progress.Stuck != nil {
		stuck := s.Progress.Stuck
		all = append(all, Warning(cluster.ProblemStuck, "the rebalance has made no progress since %s: %s",
			printable.Stamp(stuck.Since), stuck))
	}
	if s.State == cluster.Paused {
		p := Note(cluster.ProblemPaused, "the rebalance is paused; nothing else can start meanwhile, not even the janitor")
		p.Remedies = Remedies(p.Kind, advice.Paused())
		all = append(all, p)
	}
	if s.State == cluster.Idle {
		mayAdvise := len(s.Advice) == 0 && s.Retry == nil && !rebalancePending(s) && !slices.ContainsFunc(others, precedesRebalance)
		all = append(all, ofUndoneMoves(s, mayAdvise)...)
	} else {
		all = append(all, Note(cluster.ProblemBusy, "the manager is %s", s.State).preventing(cluster.Balanced).quietly())
	}
	return append(all, ofRetry(s.Retry)...)
}

// precedesRebalance reports whether a problem has to be solved before a rebalance can work.
func precedesRebalance(p Problem) bool {
	switch p.Kind {
	case cluster.ProblemAutoFailover, cluster.ProblemNotDurable, cluster.ProblemLoss:
		return false
	case cluster.ProblemAgent, cluster.ProblemHeldVBuckets:
		return p.Prevents != ""
	}
	return p.Level == cluster.LevelCritical
}

// ofUndoneMoves says what an idle manager has left to move.
func ofUndoneMoves(s cluster.Status, mayAdvise bool) List {
	moving := 0
	for _, b := range s.Buckets {
		moving += b.Map.Moving
	}
	last, leaving := s.LastReport, leavingNodes(s)
	switch {
	case last != nil && last.Outcome != cluster.Complete && (moving > 0 || leaving != nil):
		p := Warning(cluster.ProblemUnfinished, "the last rebalance did not finish: %s at %s, after %d of %d moves",
			last.Outcome, printable.Stamp(last.Ended), last.Moves, last.MovesPlanned)
		p.Cause = last.Cause
		if last.Outcome == cluster.Stopped || last.Outcome == cluster.Partial {
			p.Level = cluster.LevelNote
		}
		if mayAdvise {
			p.Remedies = toFinish(s, leaving)
		}
		return List{p}
	case leaving != nil:
		return List{Note(cluster.ProblemUnfinished,
			"the last rebalance moved vbuckets off %s; a rebalance that includes all nodes would move them back", advice.And(leaving))}
	case moving > 0 && mayAdvise:
		p := Note(cluster.ProblemUnbalanced, "the cluster is not balanced: a rebalance would move %s", printable.Count(moving, "vbucket"))
		p.Remedies = append(BeforeRebalance(s), ToBalance()...)
		return List{p}
	}
	return nil
}

// ToBalance returns the remedies for a cluster that isn't balanced.
func ToBalance() []cluster.Remedy {
	ways := Remedies(cluster.ProblemUnbalanced, advice.NotBalanced()...)
	ways[len(ways)-1].Action = cluster.ActionRebalance
	return ways
}

// BeforeRebalance returns what has to be done first, or the next rebalance would fail.
func BeforeRebalance(s cluster.Status) (ways []cluster.Remedy) {
	if last := s.LastReport; last != nil && last.LoadError != "" {
		ways = Remedies(cluster.ProblemUnfinished, advice.FixEngineFirst(last.LoadError))
	}
	return append(ways, chooseCopyFirst(s)...)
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

// leavingNodes returns the active members that the last rebalance was to empty. The recommended
// command must name those nodes again, or the new rebalance would move vbuckets back to them.
//
// A graceful failover is different. If a node that it removed is active again, an operator has
// added that node back and wants it to stay.
func leavingNodes(s cluster.Status) (leaving []string) {
	last := s.LastReport
	for _, m := range s.Members {
		if last != nil && last.Failover == nil && m.Membership == cluster.Active && slices.Contains(last.Nodes.Eject, m.Name) {
			leaving = append(leaving, m.Name)
		}
	}
	return leaving
}

// toFinish returns the remedies for the last rebalance, which has ended early.
func toFinish(s cluster.Status, leaving []string) []cluster.Remedy {
	const kind = cluster.ProblemUnfinished
	last, ways := s.LastReport, BeforeRebalance(s)
	buckets := lists.Keep(last.OnlyBuckets, func(name string) bool {
		return slices.ContainsFunc(s.Buckets, func(b cluster.BucketStatus) bool { return b.Name == name })
	})
	keep := lists.Keep(last.Nodes.Keep, func(name string) bool {
		return slices.ContainsFunc(s.Members, func(m cluster.Member) bool { return m.Name == name && m.Membership == cluster.Active })
	})
	switch {
	case leaving == nil:
		return append(ways, Doing(cluster.ActionRebalance, kind, advice.Unfinished()))
	case last.Type == cluster.GracefulFailoverType:
		return append(ways, Remedy(kind, advice.UnfinishedFailover(leaving)))
	case len(keep) == 0, len(buckets) == 0 && len(last.OnlyBuckets) > 0: // the same command would be refused
		return nil
	case len(lists.Exclude(leaving, last.Remove...)) == 0:
		keep = nil // so that the command has --remove
	}
	return append(ways, Doing(cluster.ActionRemove, kind, advice.Leaving(leaving, keep, buckets)))
}

// ofRetry announces the retry of a failed rebalance.
func ofRetry(retry *cluster.PendingRetry) List {
	if retry == nil {
		return nil
	}
	p := Note(cluster.ProblemRetry, "a failed rebalance will start again").preventing(cluster.Balanced)
	if retry.State != cluster.RetryPending {
		return List{p.quietly()}
	}
	p.Text = "the rebalance will be retried automatically at " + printable.Stamp(retry.At)
	return List{p.advising(advice.PendingRetry())}
}

// ofMoves returns the moves that each bucket still needs.
func ofMoves(s cluster.Status) (all List) {
	for _, b := range s.Buckets {
		p := Note(cluster.ProblemMoves, "%s: %d vbuckets have to move", b.Name, b.Map.Moving)
		p.VBuckets = b.Map.Moving
		if b.Map.Planning {
			p = Note(cluster.ProblemMoves, "%s: the moves are still being calculated", b.Name)
		}
		if b.Map.Planning || b.Map.Moving > 0 {
			all = append(all, p.in(b.Name).preventing(cluster.Balanced).quietly())
		}
	}
	return all
}

func ofMaintenance(s cluster.Status) List {
	if s.Maintenance == nil {
		return nil
	}
	p := Note(cluster.ProblemMaintenance, "maintenance %s", Maintenance(*s.Maintenance))
	return List{p.preventing(cluster.Settled).because("a maintenance window is open")}
}

// Maintenance formats the end time and reason of a maintenance window.
func Maintenance(m cluster.Maintenance) string {
	text := "until " + printable.Stamp(m.Until) + ": automatic actions are suspended"
	var why []string
	for _, part := range []string{m.Who, m.Reason} {
		if part != "" {
			why = append(why, printable.Line(part))
		}
	}
	if why != nil {
		text += " (" + strings.Join(why, ": ") + ")"
	}
	return text
}
