package failover

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A failover is urgent: it is only refused if clients could write before it, but not afterwards.
func TestAFailoverToFullNodesIsRefusedIfItWouldStopWrites(t *testing.T) {
	docs := []store.BucketDoc{
		{Name: "orders", Map: vbmap.Map{{"works", "full"}, {"works", "full", "free"}, {"dead", "full"}, {"full", "works"}}},
	}
	status := func(node string) cluster.NodeStatus {
		switch node {
		case "dead":
			return cluster.NodeStatus{Node: node, State: cluster.NodeDown, Problem: cluster.NodeRefused}
		case "full", "fuller":
			return cluster.NodeStatus{Node: node, State: cluster.NodeUp, Problem: cluster.NodeFull, Reason: "no memory"}
		}
		return cluster.NodeStatus{Node: node, State: cluster.NodeUp}
	}
	assert.EqualError(t, checkSuccessors(docs, []string{"works"}, status),
		"writes accepted by works would go to full nodes, which refuse them: full (no memory); make room there, or force the failover")
	assert.NoError(t, checkSuccessors(docs, []string{"dead"}, status), "it takes no writes now")
	assert.NoError(t, checkSuccessors(docs, []string{"full"}, status), "nor does this one")
	docs[0].Map = docs[0].Map[1:2]
	assert.NoError(t, checkSuccessors(docs, []string{"works"}, status), "one has room")
}
