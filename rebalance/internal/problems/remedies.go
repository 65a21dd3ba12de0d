package problems

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Remedy makes a piece of advice the remedy for a kind of problem.
func Remedy(kind cluster.ProblemKind, way advice.Advice) cluster.Remedy {
	return cluster.Remedy{Text: way.Text, Command: way.Command, Kind: kind}
}

// Remedies is like [Remedy], for several pieces of advice.
func Remedies(kind cluster.ProblemKind, ways ...advice.Advice) (all []cluster.Remedy) {
	for _, way := range ways {
		all = append(all, Remedy(kind, way))
	}
	return all
}

// Doing is like [Remedy], for advice whose command is one of the [cluster.RemedyAction] values.
func Doing(action cluster.RemedyAction, kind cluster.ProblemKind, way advice.Advice) cluster.Remedy {
	remedy := Remedy(kind, way)
	remedy.Action = action
	return remedy
}

// consequences says which other problems end together with each kind of problem. They share its
// remedies.
var consequences = map[cluster.ProblemKind][]cluster.ProblemKind{
	cluster.ProblemFailedOver:     {cluster.ProblemNoActive, cluster.ProblemTooFewReplicas, cluster.ProblemNotDurable},
	cluster.ProblemTooFewReplicas: {cluster.ProblemNotDurable},
	cluster.ProblemUnfinished:     {cluster.ProblemTooFewReplicas, cluster.ProblemNotDurable},
	cluster.ProblemRollingRestart: {cluster.ProblemFailedOver, cluster.ProblemTooFewReplicas, cluster.ProblemNotDurable},
	cluster.ProblemMaintenance:    {cluster.ProblemNoActive},
}

// isCuredBy reports whether a remedy is for p, or for the cause of p.
func (p Problem) isCuredBy(r cluster.Remedy) bool {
	fitsKind := r.Kind == p.Kind || slices.Contains(consequences[r.Kind], p.Kind) || (r.Kind == cluster.ProblemOutage && p.IsDueToOutage)
	fitsNode := r.Node == "" || p.Nodes == nil || slices.Contains(p.Nodes, r.Node)
	return fitsKind && fitsNode && (r.Bucket == "" || r.Bucket == p.Bucket)
}

// withRemedies gives each problem its share of the manager's advice. Some advice is the only sign
// of its problem, as for an unfinished rolling restart. Such advice becomes a problem of its own.
func (l List) withRemedies(ways []cluster.Remedy) List {
	for _, way := range ways {
		if !slices.ContainsFunc(l, func(p Problem) bool { return p.Kind == way.Kind && p.isCuredBy(way) }) {
			l = append(l, Note(way.Kind, "%s", way.Text).in(way.Bucket).quietly())
		}
		for i, p := range l {
			if p.isCuredBy(way) && !slices.Contains(p.Remedies, way) {
				l[i].Remedies = append(p.Remedies, way)
			}
		}
	}
	return l
}

// Advice returns what to do next: the given advice of the manager, and then any other remedies that
// their problems' texts don't quote.
func (l List) Advice(first []cluster.Remedy) []cluster.Remedy {
	all := append([]cluster.Remedy{}, first...)
	for _, p := range l {
		for _, way := range p.Remedies {
			if !p.quotesRemedies && !slices.Contains(all, way) {
				all = append(all, way)
			}
		}
	}
	return all
}
