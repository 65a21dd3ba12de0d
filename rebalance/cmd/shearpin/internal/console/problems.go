package console

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// place is a part of the printed status.
type place int

const (
	onTop place = iota
	// elsewhere is for problems that a table or a paragraph of their own shows.
	elsewhere
	aboveNodes
	belowNodes
	belowBuckets
	withHistory
	atEnd
)

// places says where the status prints each kind of problem, unless that is below its subject's
// table.
var places = map[cluster.ProblemKind]place{
	cluster.ProblemRetry: onTop,

	cluster.ProblemOutage: elsewhere, cluster.ProblemMaintenance: elsewhere, cluster.ProblemFailedOver: elsewhere,
	cluster.ProblemNoActive: elsewhere, cluster.ProblemTooFewReplicas: elsewhere, cluster.ProblemStuck: elsewhere,
	cluster.ProblemPaused: elsewhere, cluster.ProblemUnfinished: elsewhere, cluster.ProblemUnbalanced: elsewhere,

	cluster.ProblemAutoFailover: aboveNodes, cluster.ProblemStopping: aboveNodes, trouble.OfManagers: aboveNodes,

	cluster.ProblemRestoring: withHistory, cluster.ProblemBackup: withHistory, cluster.ProblemUnreadable: withHistory,
	cluster.ProblemDiffering: withHistory, cluster.ProblemComparison: withHistory, cluster.ProblemUnknownBucket: withHistory,
	cluster.ProblemErasing: withHistory, cluster.ProblemSaved: withHistory, cluster.ProblemDeleted: withHistory,

	trouble.OfConfiguration: atEnd,
}

func placeOf(p problems.Problem) place {
	switch at, hasPlace := places[p.Kind]; {
	case hasPlace:
		return at
	case p.IsOfClients:
		return onTop
	case p.Bucket != "":
		return belowBuckets
	}
	return belowNodes
}

// summaryOf returns the problems of a status, or of the part of it that a command has fetched.
func summaryOf(s cluster.Status) problems.List { return problems.Of(s, time.Now()).Summary() }

// problemsAt prints those of the problems that belong in a place.
func (c *Console) problemsAt(at place, all problems.List) {
	c.problems(all.Where(func(p problems.Problem) bool { return placeOf(p) == at }))
}

func (c *Console) problems(all problems.List) {
	for _, p := range all {
		c.Step(p.Text)
		c.list(p.Details)
	}
}
