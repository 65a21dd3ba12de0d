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
	s := client.Status{Release: "shearpin 0.8"}
	assert.Equal(t, "0.8", versions(s))

	s.Nodes = []rebalance.NodeStatus{
		{Node: "n0", Agent: connected("shearpin 0.8")},
		{Node: "n1", Agent: connected("shearpin (devel)")},
		{Node: "n2", Agent: connected("shearpin v0.0.0-20260102030405-abcdef012345")},
		{Node: "n3", Agent: connected("operator 2.1")},
		{Node: "n4", Agent: &rebalance.NodeAgent{State: rebalance.AgentConnecting, Release: "shearpin 0.9"}},
		{Node: "n5"},
	}
	assert.Equal(t, "0.8; agent on n1, n2: 0.7 or older; agent on n3: operator 2.1", versions(s))

	many := s
	many.Nodes = slices.Repeat(s.Nodes[:2], 20)
	assert.Equal(t, "0.8; 20 agents: 0.7 or older", versions(many))

	s.Release = ""
	assert.Equal(t, "0.7 or older; agent on n0: 0.8; agent on n3: operator 2.1", versions(s))
}
