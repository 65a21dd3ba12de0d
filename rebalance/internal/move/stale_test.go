package move

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAStaleCopyIsOnlyDeletedWhileItsActiveServes(t *testing.T) {
	begin := func() *Machine {
		m := newMachine(t, vbmap.Chain{"n0", ""}, vbmap.Chain{"n0", "n1"})
		m.plan.Stale = []string{"n1"}
		require.Equal(t, []Effect{Ask{ID: 1, Node: "n0", Command: workercmd.ReadSeqno{VB: 17}}}, m.Begin()[2:])
		return m
	}
	assert.IsType(t, Finished{}, begin().Answered(1, nil, &cluster.NodeRestartedError{Node: "n0"})[0])

	m := begin()
	deletion := Ask{ID: 2, Node: "n1", Command: workercmd.DeleteCopy{Token: m.token, VB: 17}}
	assert.Equal(t, deletion, m.Answered(1, workercmd.Seqnos{}, nil)[0])
	assert.IsType(t, workercmd.SetState{}, m.Answered(2, nil, nil)[0].(Ask).Command)
	assert.Equal(t, Began{cluster.StepStream}, m.Answered(3, nil, nil)[0])
}
