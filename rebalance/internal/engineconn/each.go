package engineconn

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Failed has an error for each node that failed. If it is not empty, it is an error itself.
type Failed map[string]error

// Err returns f as an error, nil if it is empty.
func (f Failed) Err() error {
	if len(f) == 0 {
		return nil
	}
	return f
}

func (f Failed) Error() string {
	texts := make([]string, 0, len(f))
	for _, node := range slices.Sorted(maps.Keys(f)) {
		texts = append(texts, fmt.Sprintf("node %s: %v", node, f[node]))
	}
	return strings.Join(texts, "; ")
}

// Unwrap returns the errors, sorted by the names of their nodes.
func (f Failed) Unwrap() []error {
	errs := make([]error, 0, len(f))
	for _, node := range slices.Sorted(maps.Keys(f)) {
		errs = append(errs, f[node])
	}
	return errs
}

// Each calls f for all nodes in parallel and waits. Each node is in one of the two results. failed
// is nil if there are no failures.
func Each[T any](nodes []string, f func(node string) (T, error)) (values map[string]T, failed Failed) {
	var (
		all task.Group
		mu  sync.Mutex
	)
	values = make(map[string]T, len(nodes))
	for _, node := range nodes {
		all.Go(func() {
			value, err := f(node)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				values[node] = value
			case failed == nil:
				failed = Failed{node: err}
			default:
				failed[node] = err
			}
		})
	}
	all.Wait()
	return values, failed
}

// OnNodes calls f for all nodes in parallel and waits for all results. Failures are in a
// *[cluster.NodesError].
func OnNodes[T any](nodes []string, activity string, f func(node string) (T, error)) (map[string]T, error) {
	values, failed := Each(nodes, f)
	return values, NodesError(activity, failed)
}

// NodesError returns a *[cluster.NodesError], or nil if no node failed.
func NodesError(activity string, failed Failed) error {
	if len(failed) == 0 {
		return nil
	}
	err := &cluster.NodesError{Doing: activity}
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		err.Failed = append(err.Failed, &cluster.NodeError{Node: node, Err: failed[node]})
	}
	return err
}
