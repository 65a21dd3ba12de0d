package nodeadmin

import (
	"io"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestANewAddressIsRefusedIfItCannotBeTheNodesEngine(t *testing.T) {
	type facts = addressFacts
	var (
		old        = cluster.Node{Name: "n1", Addr: "a:1"}
		moved      = cluster.Node{Name: "n1", Addr: "b:1"}
		oldAgent   = cluster.Node{Name: "n1", Addr: "a:1", Agent: "a:9"}
		newAgent   = cluster.Node{Name: "n1", Addr: "a:1", Agent: "b:9"}
		movedAgent = cluster.Node{Name: "n1", Addr: "b:1", Agent: "b:9"}
		port       = cluster.Node{Name: "n1", Addr: "a:1", SystemPort: 2}
		portAgent  = cluster.Node{Name: "n1", Addr: "a:1", SystemPort: 2, Agent: "b:9"}
		taken      = &cluster.NodeTakenError{Node: "n1", UUID: "u"}
		member     = &cluster.SameEngineError{Node: "n1", Member: cluster.Member{Node: cluster.Node{Name: "n2"}}}
	)
	down := func(addr string) map[string]error { return map[string]error{addr: io.EOF} }
	const stillAnswers = "b:1 is not n1: the node still answers at a:1"
	for _, c := range []struct {
		name    string
		facts   facts
		verdict addressVerdict
		err     string
	}{
		{"the new address is unreachable", facts{
			from: oldAgent, to: movedAgent, oldID: "x", newID: "x", unreachable: down("b:1"),
		}, refuseAddress, "node n1: EOF"},
		{"the new system port is unreachable", facts{
			from: oldAgent, to: portAgent, unreachable: down("a:2"),
		}, refuseAddress, "node n1: EOF"},
		{"an unchanged address is unreachable", facts{
			from: old, to: port, oldID: "x", newID: "x", unreachable: down("a:1"),
		}, sameEngine, ""},
		{"an unchanged system port is unreachable", facts{
			from: port, to: portAgent, oldID: "x", newID: "x", unreachable: down("a:2"),
		}, sameEngine, ""},
		{"the system port is dropped", facts{
			from: portAgent, to: newAgent, oldID: "x", newID: "x", unreachable: down("a:1"),
		}, sameEngine, ""},
		{"the ports lead to two engines", facts{
			from: old, to: moved, oldID: "x", newID: "x", mismatch: "why",
		}, refuseAddress, "b:1 is not n1: why"},
		{"another cluster has the engine", facts{from: old, to: moved, oldID: "x", newID: "x", taken: taken}, refuseAddress, taken.Error()},
		{"another member has the engine", facts{
			from: old, to: moved, oldID: "x", newID: "x", sameAsMember: member,
		}, refuseAddress, member.Error()},
		{"the engine answers at both addresses", facts{from: old, to: moved, oldID: "x", newID: "x", oldAnswers: true}, sameEngine, ""},
		{"the old engine still answers", facts{
			from: old, to: moved, oldID: "x", newID: "y", oldAnswers: true,
		}, refuseAddress, stillAnswers},
		{"the old agent is silent", facts{from: oldAgent, to: movedAgent, oldID: "x", newID: "y"}, probeOldAddress, ""},
		{"the probe finds the old engine", facts{
			from: oldAgent, to: movedAgent, oldID: "x", newID: "y", probed: true, oldRuns: true,
		}, refuseAddress, stillAnswers},
		{"the probe finds nothing", facts{from: oldAgent, to: movedAgent, oldID: "x", newID: "y", probed: true}, compareCopies, ""},
		{"no ID is known to probe for", facts{from: oldAgent, to: movedAgent, newID: "y"}, compareCopies, ""},
		{
			"the new system port is another engine's",
			facts{from: old, to: port, oldID: "x", newID: "y", oldAnswers: true},
			refuseAddress, "a:1 is not n1: a different KV engine answers at a:2",
		},
		{
			"the new agent is another engine's",
			facts{from: oldAgent, to: newAgent, oldID: "x", newID: "y", oldAnswers: true},
			refuseAddress, "a:1 is not n1: its agent is connected to a different KV engine",
		},
		{
			"the engine has been another member",
			facts{from: old, to: moved, oldID: "x", newID: "y", usedAsMember: true},
			refuseAddress, "b:1 is not n1: it is another KV engine",
		},
		{"a new manager doesn't know the old ID", facts{from: old, to: moved, newID: "y", usedAsMember: true}, compareCopies, ""},
		{"the engine has restarted", facts{from: old, to: moved, oldID: "x", newID: "y"}, compareCopies, ""},
		{"the engines keep no IDs", facts{from: oldAgent, to: newAgent, oldAnswers: true}, compareCopies, ""},
		{"equal IDs don't count in an exchange", facts{from: old, to: moved, oldID: "x", newID: "x", exchanged: true}, compareCopies, ""},
		{"nor do different ones", facts{
			from: oldAgent, to: movedAgent, oldID: "x", newID: "y", usedAsMember: true, exchanged: true,
		}, compareCopies, ""},
	} {
		verdict, err := c.facts.decide()
		assert.Equal(t, c.verdict, verdict, c.name)
		if c.err == "" {
			assert.NoError(t, err, c.name)
		} else {
			assert.EqualError(t, err, c.err, c.name)
		}
	}
}
