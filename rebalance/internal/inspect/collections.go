package inspect

import (
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/store"
)

// collectionProblems says why a bucket's servers can't agree on its collections, and what to do.
func collectionProblems(doc store.BucketDoc) (problems []cluster.HealthProblem, ways []cluster.Remedy) {
	add := func(text string, nodes ...string) {
		problems = append(problems, cluster.HealthProblem{Kind: cluster.ProblemCollections, Nodes: nodes, Text: text})
	}
	advise := func(way advice.Advice) { ways = append(ways, forBucket(cluster.ProblemCollections, doc.Name, way)) }
	record, err := collections.ParseRecord(doc.Collections)
	if err != nil {
		add(err.Error())
		return problems, nil
	}
	for _, node := range slices.Sorted(maps.Keys(record.Refusals)) {
		add(fmt.Sprintf("%s refuses the bucket's collections: %s", node, record.Refusals[node]), node)
	}
	c := record.Conflict
	if c == nil {
		return problems, nil
	}
	add(fmt.Sprintf("its collections are in conflict, so they can't change and no active may move: %v", c)) // it concerns all nodes
	advise(advice.SaveConflictingCollections(doc.Name))
	if c.HasDroppedScope() {
		advise(advice.DropOrphanedCollection(doc.Name, c[1].WithID()))
		return problems, ways
	}
	for i, v := range c {
		switch {
		case c.CanKeep(1 - i):
			advise(advice.DropConflictingCollection(doc.Name, v.WithID(), c[1-i].WithID()))
		case !c.CanKeep(i) && !v.Dropped:
			advise(advice.DropBothCollections(doc.Name, v.WithID()))
		}
	}
	return problems, ways
}
