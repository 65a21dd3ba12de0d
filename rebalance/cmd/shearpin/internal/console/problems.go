package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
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

// shownReasons limits how many reasons [Console.unsettled] spells out.
const shownReasons = 3

// unsettled says why "wait --settled" would go on waiting, and how to move the vbuckets that remain
// to be moved. It only spells out the reasons that no line above has given.
func (c *Console) unsettled(s client.Status) {
	all := trouble.Of(s)
	var unsaid []string
	for _, p := range all {
		if p.Prevents != "" && !p.IsDueToOutage && (p.IsQuiet || placeOf(p) == elsewhere) {
			unsaid = lists.Union(unsaid, []string{p.Unmet.Reason})
		}
	}
	reasons := slices.Clone(unsaid[:min(len(unsaid), shownReasons)])
	if more := len(unsaid) - len(reasons); more > 0 {
		reasons = append(reasons, fmt.Sprintf("and %d more", more))
	}
	if len(trouble.Unsettled(s, conditions.Stop{})) > len(unsaid) {
		reasons = slices.Insert(reasons, 0, "see above")
	}
	if len(reasons) > 0 {
		c.Step("Not settled: " + strings.Join(reasons, "; "))
	}
	for _, remedy := range all.Only(cluster.ProblemPaused, cluster.ProblemUnfinished, cluster.ProblemUnbalanced).Advice(nil) {
		if !slices.Contains(s.Advice, remedy) {
			c.Step(remedy.String())
		}
	}
}
