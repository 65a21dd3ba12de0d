package serve

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
)

// Anybody may ask whether a manager is ready, so the answer has no reason, which may name an
// address or a user.
func TestReadinessNamesOnlyTheCodesOfProblems(t *testing.T) {
	silent := &rebalance.NodeAgent{State: rebalance.AgentConnecting, Reason: "db2:11299 is silent"}
	want := []string{"node n1 is down (login)", "node n2 is up (no_agent)", "node n3 is up (slow)"}
	assert.Equal(t, want, downNodes([]rebalance.NodeStatus{
		{Node: "n0", State: rebalance.NodeUp},
		{Node: "n1", State: rebalance.NodeDown, Problem: rebalance.NodeLogin, Reason: "db1:11210 refuses admin"},
		{Node: "n2", State: rebalance.NodeUp, Problem: rebalance.NodeNoAgent, Agent: silent},
		{Node: "n3", State: rebalance.NodeUp, Problem: rebalance.NodeSlow},
		{Node: "n4", State: rebalance.NodeUnknown},
	}))
}
