package engineconn

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// OnNodes calls f for all nodes in parallel and waits for all results. Failures are in a *[cluster.NodesError].
func OnNodes[T any](nodes []string, doing string, f func(node string) (T, error)) (map[string]T, error) {
	values, failed := Each(nodes, f)
	return values, NodesError(doing, failed)
}

// NodesError returns a *[cluster.NodesError], or nil if no node failed.
func NodesError(doing string, failed Failed) error {
	if len(failed) == 0 {
		return nil
	}
	err := &cluster.NodesError{Doing: doing}
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		err.Failed = append(err.Failed, &cluster.NodeError{Node: node, Err: failed[node]})
	}
	return err
}
