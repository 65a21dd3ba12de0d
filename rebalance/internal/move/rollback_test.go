package move

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestOnlyACopyOutsideTheOldChainRollsBack(t *testing.T) {
	refuseLast := func(m *Machine) []Effect { return m.Answered(m.lastID, nil, &dcp.RollbackRefused{VB: 17}) }
	atStream := func(wanted ...string) *Machine {
		c := &conversation{machine: newMachine(t, vbmap.Chain{"n0", "n1"}, wanted)}
		c.show(c.machine.Begin())
		if c.machine.step() != cluster.StepStream { // a swap begins there
			c.run(t, cluster.StepStream)
		}
		return c.machine
	}
	assert.IsType(t, Finished{}, refuseLast(atStream("n1", "n0"))[0])

	m := atStream("n0", "n2")
	effects, allow := refuseLast(m), workercmd.OpenStreams{Token: m.token, Streams: map[uint16]string{17: "n0"}}
	require.Equal(t, []Effect{Ask{ID: m.lastID, Node: "n2", Command: allow}}, effects)
	assert.IsType(t, Finished{}, refuseLast(m)[0], "the connection is new, so the active may have restarted")
}
