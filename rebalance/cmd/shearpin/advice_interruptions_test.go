package main

import (
	"net/http"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

func agentHangs(t *testing.T) {
	c := newFaultyCluster(t, 2, 2, 1)
	c.startAgents()
	require.NoError(t, c.agents[1].cmd.Process.Signal(syscall.SIGSTOP))
	text := c.awaitOutput("shearpin status", "up, no agent", "the agent of n1 does not answer")
	c.reads(text, advice.AgentDown("n1"))
	assert.NotContains(t, text, advice.Lagging("n1", "n0").Text)
	refused, err := c.run("shearpin buckets flush orders --yes")
	require.Error(t, err)
	c.reads(refused, advice.AgentDown("n1"))
	assert.NotContains(t, refused, "shearpin failover")

	c.agents[1].end(syscall.SIGKILL)
	c.agents[1].start(t, c.dir, filepath.Join(c.dir, "n1.log"), "agent", "--config", "n1.yaml")
	c.healthy()
	c.requireDocuments()
}

// A plain rebalance would fill the node again.
func removalIsStopped(t *testing.T) {
	c := newFaultyCluster(t, 3, 3, 1)
	interrupt := func(command string) string {
		for _, node := range c.nodes { // no move can finish now
			node.SetDiskRate(kvnode.DiskStalled)
		}
		c.require(`for i in $(seq 32); do shearpin set orders unsaved$i value; done`)
		c.require(command + " > log 2>&1 &")
		c.awaitOutput("shearpin status", "  moves ")
		c.require("shearpin stop")
		for _, node := range c.nodes {
			node.SetDiskRate(0)
		}
		return c.awaitOutput("shearpin status", "stopped at")
	}
	c.follow(interrupt("shearpin failover --graceful n2"), advice.UnfinishedFailover([]string{"n2"}))
	c.require("shearpin add-back n2; shearpin rebalance")
	c.healthy()

	finish := advice.Leaving([]string{"n2"}, nil, nil)
	text := interrupt("shearpin rebalance --remove n2")
	c.reads(c.awaitOutput("shearpin explain orders 0", "ended as stopped"), finish)
	c.follow(text, finish)
	assert.NotContains(t, c.awaitOutput("shearpin nodes", "n1"), "n2")
	c.requireDocuments()
}

func machineIsBeingRetired(t *testing.T) {
	dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) {
		s := client.Status{State: rebalance.Idle, Managers: &client.Managers{Missing: 1, MissingURLs: []string{"https://db2:8092"}}}
		s.Replacement.Unfinished = true
		web.Answer(w, http.StatusOK, s)
	})
	status := start("", "status", "--config", dir)
	require.Equal(t, exitComplete, status.wait(t), status.err.String())
	assert.Contains(t, status.out.String(), advice.MachineLeaving("db2").Text)
	assert.NotContains(t, status.out.String(), advice.ManagerDown("db2").Command)
}
