package console

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

func TestStatusListsAgentsWithDifferentVersion(t *testing.T) {
	connected := func(release string) *rebalance.NodeAgent {
		return &rebalance.NodeAgent{State: rebalance.AgentConnected, Release: release}
	}
	s := client.Status{Release: "shearpin 1.4"}
	assert.Equal(t, "1.4", versions(s))

	s.Nodes = []rebalance.NodeStatus{
		{Node: "n0", Agent: connected("shearpin 1.4")},
		{Node: "n1", Agent: connected("shearpin 1.3")},
		{Node: "n2", Agent: connected("shearpin 1.3")},
		{Node: "n3", Agent: connected("operator 2.1")},
		{Node: "n4", Agent: &rebalance.NodeAgent{State: rebalance.AgentConnecting, Release: "shearpin 1.2"}},
		{Node: "n5"},
	}
	assert.Equal(t, "1.4; agent on n1, n2: 1.3; agent on n3: operator 2.1", versions(s))

	many := s
	many.Nodes = slices.Repeat(s.Nodes[:2], 20)
	assert.Equal(t, "1.4; 20 agents: 1.3", versions(many))
}
