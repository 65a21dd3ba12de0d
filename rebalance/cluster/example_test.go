package cluster_test

import (
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Errors have types, so that a program can act on their details.
func Example() {
	// The refusal of a failover, as rebalance.Cluster.Failover would return it.
	var err error = &cluster.UnsafeFailover{Nodes: []string{"n1"}, Lost: map[string][]uint16{"orders": {4, 5, 6, 9}}}

	if unsafe, ok := errors.AsType[*cluster.UnsafeFailover](err); ok {
		fmt.Println("start", unsafe.Nodes[0], "instead:", unsafe.Losses())
	}
	// Output: start n1 instead: no other node has a copy of 4 vbuckets (4-6, 9) of "orders"
}
