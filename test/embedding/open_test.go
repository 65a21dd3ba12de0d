package embedding

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// closedProd leaves a cluster named "prod" in the store, whose engines keep serving documents.
func (e *testEnv) closedProd() rebalance.Config {
	config := e.config(e.startNew("n0", "n1")...)
	config.Name = "prod"
	c := e.open(config)
	require.NoError(e.t, c.CreateBucket(e.ctx, orders))
	e.write(e.client("n0"), "prod")
	require.NoError(e.t, c.Close(e.ctx))
	return config
}

func (e *testEnv) openError(config rebalance.Config) error {
	c, err := rebalance.Open(e.ctx, config)
	if err == nil {
		require.NoError(e.t, c.Close(e.ctx))
	}
	return err
}

func TestOpenRefusesTheStoreOfAnotherCluster(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		e.closedProd()
		before, staging := e.storeEntries(), e.config(rebalance.Node{Name: "n0", Addr: "staging" + enginePort})
		staging.Name = "staging"
		require.ErrorContains(t, e.openError(staging), `that cluster is named "prod"`)
		staging.Name = ""
		require.ErrorIs(t, e.openError(staging), rebalance.ErrForeignStore)
		assert.Equal(t, before, e.storeEntries())
	})
}

func TestSeedsWithoutANameAddNoNodeToAnotherCluster(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		prod, nodes := e.closedProd(), e.startNew("test0", "test1")
		config := e.config(nodes[0])
		config.NodesOnlySeed = true
		c := e.open(config)
		require.ErrorIs(t, c.AddNode(e.ctx, nodes[1]), rebalance.ErrForeignStore)
		assert.Equal(t, prod.Nodes, c.Nodes())
		require.NoError(t, c.Close(e.ctx))

		config.Nodes = prod.Nodes
		require.NoError(t, e.open(config).AddNode(e.ctx, nodes[1]))
	})
}

func TestRemoteNodesAdvertiseNoLoopbackAddress(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		config := e.closedProd()
		config.Nodes, config.Management = nil, rebalance.Management{}
		c := e.open(config)
		require.Empty(t, c.ManagementAddr())
		require.NoError(t, c.Await(e.ctx, rebalance.Healthy))
	})
}

func TestOpenRefusesANewAddressWhileTheOldEngineAnswers(t *testing.T) {
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		prod := e.closedProd()
		err := e.openError(e.config(prod.Nodes[0], e.start("n1", "elsewhere", t.TempDir()).Node))
		require.ErrorAs(t, err, new(*rebalance.AnotherEngineError))
		assert.Equal(t, prod.Nodes, e.open(e.config()).Nodes())
		e.requireValue(e.client("n0"), "prod")
	})
}

func TestAClusterIsRenamedAndThenGetsNewAddresses(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		config := e.closedProd()
		config.Name = "live"
		require.NoError(t, e.openError(config))
		config.Nodes = []rebalance.Node{e.move("n0", "new0").Node, e.move("n1", "new1").Node}
		assert.Equal(t, config.Nodes, e.open(config).Nodes())
		e.requireValue(e.client("n0"), "prod")
	})
}

func TestAStandbysOutdatedNodesAreIgnored(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		nodes := e.startNew("n0", "n1")
		config := e.config(nodes...)
		config.NodesOnlySeed = true
		leader := e.open(config)
		require.NoError(t, leader.CreateBucket(e.ctx, orders))
		require.NoError(t, leader.Close(e.ctx))

		config.Nodes = []rebalance.Node{{Name: "n0", Addr: "former" + enginePort}, {Name: "removed", Addr: "removed" + enginePort}}
		standby := e.open(config)
		_, err := standby.Reconfigure(e.ctx, config)
		require.NoError(t, err)
		assert.Equal(t, nodes, standby.Nodes())
	})
}

func TestOpenAcceptsAnotherAddressOfTheSameEngine(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		config := e.closedProd()
		config.Nodes[1].Addr = "alias.n1" + enginePort
		config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			return e.dialer("manager")(ctx, network, strings.TrimPrefix(addr, "alias."))
		}
		assert.Equal(t, config.Nodes, e.open(config).Nodes())
	})
}
