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
	if c[0].Name != c[1].Name && len(c[0].Nodes) > 0 && len(c[1].Nodes) > 0 {
		problems = append(problems, "only delete a version while all nodes are up and all replicas are in sync: "+
			"an engine stops writing to disk if one of its replicas misses that")
	}
	return problems, []cluster.Remedy{
		cluster.Remedy(advice.DropConflictingCollection(doc.Name, c[0].WithID(), c[1].WithID())),
		cluster.Remedy(advice.DropConflictingCollection(doc.Name, c[1].WithID(), c[0].WithID())),
	}
}
