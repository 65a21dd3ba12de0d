package embedding

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

// A script may stop the next node as soon as the cluster is healthy. Polls from before a node's
// streams have ended must not count.
func TestClusterIsNotHealthyUntilInterruptedStreamsAreBack(t *testing.T) {
	long.Only(t)
	for name, interrupt := range map[string]func(*testEnv, *rebalance.Cluster){
		"the manager takes over from the agent": func(e *testEnv, c *rebalance.Cluster) {
			require.NoError(e.t, c.EditNode(e.ctx, "b", rebalance.NodeEdit{Agent: new("")}))
		},
		"the agent restarts": func(e *testEnv, c *rebalance.Cluster) {
			events := c.Events().Subscribe(1024)
			defer events.Close()
			require.NoError(e.t, e.machines["b"].agent.Close(e.ctx))
			e.cut("a", "b", true)
			time.AfterFunc(10*time.Second, func() { e.cut("a", "b", false) })
			e.startAgent(e.machines["b"])
			rebalancetest.Next[rebalance.AgentChanged](e.t, events)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, true, func(t *testing.T, e *testEnv) {
				c := e.openWithData()
				interrupt(e, c)
				e.await(c, rebalance.Healthy)
				assert.Equal(t, vbuckets, countStreams(e.ctx, c))
			})
		})
	}
}

func countStreams(ctx context.Context, c *rebalance.Cluster) (streams int) {
	for _, r := range c.Replications(ctx) {
		streams += len(r.Status.Streams)
	}
	return streams
}
