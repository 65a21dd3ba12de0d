package restarts

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
)

// nodeList is what an engine gives to clients that haven't selected a bucket.
type nodeList struct {
	Rev      int64
	NodesExt []struct{ Hostname string }
}

// requireListed requires that all engines soon list these nodes, and returns the revision on n0.
func (c *cluster) requireListed(want ...string) (revision int64) {
	c.t.Helper()
	actortest.Elapse(3 * time.Second)
	for name, engine := range c.engines {
		var list nodeList
		require.NoError(c.t, json.Unmarshal(engine.ClusterConfig(""), &list), name)
		var listed []string
		for _, node := range list.NodesExt {
			listed = append(listed, node.Hostname)
		}
		require.Equal(c.t, want, listed, "on %s", name)
		if name == "n0" {
			revision = list.Rev
		}
	}
	return revision
}

// refuse makes engines answer a command with a status.
func (c *cluster) refuse(match fault.Match, op mcbp.Opcode, status mcbp.Status) *fault.Fault {
	match.Direction, match.Opcodes = fault.Received, []mcbp.Opcode{op}
	rule, err := c.faults.Add(fault.Rule{Match: match, Do: fault.Answer{Status: status}})
	require.NoError(c.t, err)
	return rule
}

// restartGated restarts an engine that refuses clients, as an agent's gate makes it do. The manager
// can't write to its store, and so can't admit the engine, until admit is called.
func (c *cluster) restartGated(name string) (admit func()) {
	c.store.fails.Store(true)
	gate := c.refuse(fault.Match{Node: name, Peer: "client*"}, mcbp.OpSelectBucket, mcbp.StatusNoAccess)
	c.stop(name)
	c.start(name)
	return func() {
		gate.Remove()
		c.store.fails.Store(false)
	}
}

func (c *cluster) failOverAndRestart(name string) {
	c.settle()
	c.stop(name)
	report, err := c.manager.Failover(c.t.Context(), rebalance.FailoverRequest{Nodes: []string{name}})
	require.NoError(c.t, err)
	require.NoError(c.t, report.Err)
	c.start(name)
	c.settle()
}

// The Node.js SDK crashes on such a list.
func TestEmptyNodeListIsNeverPublished(t *testing.T) {
	long.Only(t)
	withoutBucket(t, 3, time.Millisecond, func(t *testing.T, c *cluster) {
		isEmpty := func(f mcbp.Frame) bool {
			var list nodeList
			return json.Unmarshal(f.Value(), &list) != nil || len(list.NodesExt) == 0
		}
		c.settle()
		c.requireListed("n0", "n1", "n2")
		c.refuse(fault.Match{Where: isEmpty}, mcbp.OpSetClusterConfig, mcbp.StatusInvalid)
		require.NoError(t, c.manager.CreateBucket(t.Context(),
			rebalance.BucketConfig{Name: "b", VBuckets: 3, AnyVBuckets: true, Replicas: 2}))
		c.stop("n1")
		c.start("n1")
		c.failOverAndRestart("n2")
		c.requireListed("n0", "n1")
		assert.Empty(t, c.faults.Strikes())
	})
}

func TestARestartedNodeIsNotListedUntilItIsAdmitted(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		before := c.requireListed("n0", "n1", "n2")
		bucketMap := c.engines["n0"].ClusterConfig("b")
		admit := c.restartGated("n2")
		during := c.requireListed("n0", "n1")
		assert.Greater(t, during, before)
		assert.Equal(t, bucketMap, c.engines["n0"].ClusterConfig("b"))
		admit()
		c.settle()
		assert.Greater(t, c.requireListed("n0", "n1", "n2"), during)
	})
}

func TestAllNodesAreListedIfNoneIsAdmitted(t *testing.T) {
	inCluster(t, 1, func(_ *testing.T, c *cluster) {
		c.restartGated("n0")
		c.requireListed("n1")
		c.restartGated("n1")
		c.requireListed("n0", "n1")
	})
}

func TestNodeListOnFailedOverNodeOmitsRestartedNode(t *testing.T) {
	long.Only(t)
	inCluster(t, 2, func(_ *testing.T, c *cluster) {
		c.failOverAndRestart("n2")
		c.restartGated("n1")
		c.requireListed("n0")
	})
}

// The Node.js SDK opens any bucket on any listed node.
func TestANodeIsNotListedWhileItServesOnlySomeBuckets(t *testing.T) {
	long.Only(t)
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		c.failOverAndRestart("n2")
		require.NoError(t, c.manager.AddBack(t.Context(), "n2"))
		require.NoError(t, c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{
			Name: "second", VBuckets: 3, AnyVBuckets: true, NoReplicas: true,
		}))
		c.requireListed("n0", "n1")
		run, err := c.manager.Rebalance(t.Context(), rebalance.Request{})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		c.requireListed("n0", "n1", "n2")
	})
}

// The list's revision gets ahead of the store's, because it changes without a write.
func TestTheNextManagerListsANodeThatWasLeftOut(t *testing.T) {
	long.Only(t)
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		c.restartGated("n2")
		var during int64
		for range 10 {
			c.network.Forbid("manager", "n1:11210", true)
			c.settle()
			c.network.Forbid("manager", "n1:11210", false)
			c.settle()
			during = c.requireListed("n0", "n1")
		}
		require.NoError(t, c.manager.Close(t.Context()))
		c.store.fails.Store(false)
		c.openManager()
		c.settle()
		assert.Greater(t, c.requireListed("n0", "n1", "n2"), during)
	})
}

// setThrough writes a document with a new client that has only one seed.
func (c *cluster) setThrough(seed string) error {
	client := kvclient.New(kvclient.Options{
		Bucket: "b", Seeds: []string{seed + ":11210"}, Dial: c.network.Dialer("client"), Timeout: time.Minute,
	})
	defer client.Close()
	_, err := client.Set(c.t.Context(), "key", kv.Item{Value: []byte("1")})
	return err
}

func TestAClientWhoseOnlySeedIsGatedUsesTheOtherNodes(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		replica := c.chain()[1]
		c.restartGated(replica)
		require.NoError(t, c.setThrough(replica))
	})
}

func TestAClientWaitsIfAllNodesAreGated(t *testing.T) {
	inCluster(t, 0, func(t *testing.T, c *cluster) {
		defer time.AfterFunc(10*time.Second, c.restartGated("n0")).Stop()
		require.NoError(t, c.setThrough("n0"))
	})
}

func TestAClientDoesNotWaitIfAdmittedNodesRefuseIt(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		c.requireListed("n0", "n1")
		c.refuse(fault.Match{Peer: "client*"}, mcbp.OpSelectBucket, mcbp.StatusNoAccess)
		err := c.setThrough("n0")
		require.ErrorIs(t, err, mcbp.StatusNoAccess)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}
