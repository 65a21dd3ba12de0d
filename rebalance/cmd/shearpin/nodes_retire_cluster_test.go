//go:build long

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A node that has just frozen still shows as up, so the command begins with a
// rebalance, which fails.
func TestRetiringANodeThatHasJustFrozen(t *testing.T) {
	t.Parallel()
	c := newFaultyCluster(t, 3, 3, 1)
	c.nodes[1].Pause()
	defer c.nodes[1].Resume()
	printed, err := c.run("shearpin nodes retire n1")
	require.Error(t, err, printed)
	assert.Contains(t, printed, "--allow-loss")
	assert.Contains(t, c.chains().Nodes(), "n1")
	printed, err = c.run("shearpin nodes retire n1 --allow-down")
	require.NoError(t, err, printed)
	assert.NotContains(t, c.chains().Nodes(), "n1")
	c.requireDocuments()
}

func TestRetiringUnknownNodeIsReported(t *testing.T) {
	t.Parallel()
	printed, err := newFaultyCluster(t, 1, 1, 0).run("shearpin nodes retire typo")
	require.NoError(t, err, "the command can be repeated")
	assert.Contains(t, printed, "typo is not a member: it was retired earlier, or the name is wrong")
}

func TestCheckingARetirementChangesNothing(t *testing.T) {
	t.Parallel()
	c := newFaultyCluster(t, 2, 2, 0)
	before := c.chains()
	printed, err := c.run("shearpin nodes retire n1 --check")
	require.NoError(t, err, printed)
	assert.Equal(t, before, c.chains())

	require.NoError(t, c.nodes[1].Stop())
	for node, reason := range map[string]string{"n0": "n1 or its agent is not up", "n1": "failover of n1 would lose data"} {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			printed, err := c.run("shearpin nodes retire --check --allow-down --timeout 2s " + node)
			require.Error(t, err)
			assert.Contains(t, printed, reason)
		}, within, slow)
	}
	assert.Equal(t, before, c.chains())
}
