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
func collectionProblems(doc store.BucketDoc) (problems []string, ways []cluster.Remedy) {
	record, err := collections.ParseRecord(doc.Collections)
	if err != nil {
		return []string{err.Error()}, nil
	}
	for _, node := range slices.Sorted(maps.Keys(record.Refusals)) {
		problems = append(problems, fmt.Sprintf("%s refuses the bucket's collections: %s", node, record.Refusals[node]))
	}
	c := record.Conflict
	if c == nil {
		return problems, nil
	}
	problems = append(problems, fmt.Sprintf("its collections are in conflict, so they can't change and no active may move: %v", c))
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
