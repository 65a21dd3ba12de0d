package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

func TestTheStatusSaysToFixAnEngineBeforeARebalanceFailsAgain(t *testing.T) {
	long.Only(t)
	t.Parallel()
	const why = "the files are too new"
	c := newFaultyCluster(t, 3, 2, 1)
	c.nodes[1].Kill()
	c.follow(c.awaitOutput("shearpin status", "With n1 down"), advice.NodesDown([]string{"n1"}))
	refusing, err := c.faults.Add(fault.Rule{
		Match: fault.Match{Node: "n2", Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket}},
		Do:    fault.Answer{Status: mcbp.StatusNotStored, Message: why},
	})
	require.NoError(t, err)
	c.awaitOutput("shearpin nodes add n2="+c.nodes[2].Addr(), "added n2")
	_, err = c.run("shearpin rebalance")
	require.Error(t, err)

	text := c.awaitOutput("shearpin status --json", "First fix why")
	c.reads(text, advice.FixEngineFirst(why))
	refusing.Remove()
	c.follow(c.awaitOutput("shearpin status", "First fix why"), advice.TooFewReplicas())
	c.healthy()
	c.requireDocuments()
}
