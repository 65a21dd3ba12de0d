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
	ways = append(ways, cluster.Remedy(advice.SaveConflictingCollections(doc.Name)))
	if c.HasDroppedScope() {
		return problems, append(ways, cluster.Remedy(advice.DropOrphanedCollection(doc.Name, c[1].WithID())))
	}
	for i, v := range c {
		switch {
		case c.CanKeep(1 - i):
			ways = append(ways, cluster.Remedy(advice.DropConflictingCollection(doc.Name, v.WithID(), c[1-i].WithID())))
		case !c.CanKeep(i) && !v.Dropped:
			ways = append(ways, cluster.Remedy(advice.DropBothCollections(doc.Name, v.WithID())))
		}
	}
	return problems, ways
}
