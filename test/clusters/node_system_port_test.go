//go:build long

package clusters

import (
	"io"
	"net"
	"net/netip"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// secondPort opens another port that leads to the same node.
func secondPort(t *testing.T, addr string) int {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			node, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
			if err != nil {
				_ = client.Close()
				continue
			}
			go pass(node, client)
			go pass(client, node)
		}
	}()
	return portNumber(listener.Addr().String())
}

func portNumber(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }

// onBothRoutesToNodes runs a test for both ways to reach nodes. agent returns the address of a
// node's new agent, or "".
func onBothRoutesToNodes(t *testing.T, test func(t *testing.T, option clustertest.Option, agent func(rebalance.Node) string)) {
	t.Run("without agents", func(t *testing.T) { test(t, func(*rebalance.Config) {}, func(rebalance.Node) string { return "" }) })
	t.Run("with agents", func(t *testing.T) {
		a := clustertest.Agents{}
		test(t, a.OnMembers(t), func(node rebalance.Node) string { return a.Start(t, node) })
	})
}

func TestOnlyClientsUseRegularAddressOfNodeWithSystemPort(t *testing.T) {
	onBothRoutesToNodes(t, func(t *testing.T, option clustertest.Option, _ func(rebalance.Node) string) {
		w := clustertest.New(t, 3, 3, clustertest.Orders, option, func(c *rebalance.Config) {
			for i, node := range c.Nodes { // nothing listens at the addresses
				c.Nodes[i].Addr, c.Nodes[i].SystemPort = "127.0.0.1:"+strconv.Itoa(i+1), portNumber(node.Addr)
			}
		})
		written := w.Write(40, "first ")
		require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)
		w.RequireDocuments(written)
		published := string(w.Nodes["n0"].ClusterConfig("orders"))
		assert.Contains(t, published, `"127.0.0.1:2"`)
		assert.NotContains(t, published, w.Nodes["n1"].Addr())
	})
}

func TestASystemPortMustLeadToTheEngineOfItsNode(t *testing.T) {
	onBothRoutesToNodes(t, func(t *testing.T, option clustertest.Option, agent func(rebalance.Node) string) {
		w := clustertest.New(t, 4, 2, clustertest.Orders, option)
		written := w.Write(40, "first ")
		edit := func(port int) error { return w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{SystemPort: &port}) }
		n1 := w.Cluster.Nodes()[1]
		var another *rebalance.AnotherEngineError
		for _, other := range []string{"n0", "n3"} { // a member and a non-member
			port := portNumber(w.Node(other).Addr)
			require.ErrorAs(t, edit(port), &another)
			assert.Equal(t, "its system port "+strconv.Itoa(port)+" leads to a different KV engine", another.Why)
		}
		require.ErrorContains(t, edit(1), "127.0.0.1:1")
		require.ErrorContains(t, edit(65536), "must be 0 to 65535")
		assert.Equal(t, n1, w.Cluster.Nodes()[1])

		n1.SystemPort = secondPort(t, n1.Addr)
		require.NoError(t, edit(n1.SystemPort))
		assert.Equal(t, n1, w.Cluster.Nodes()[1])

		n2 := w.Node("n2")
		n2.Agent, n2.SystemPort = agent(n2), portNumber(w.Node("n3").Addr)
		require.ErrorAs(t, w.Cluster.AddNode(w.Ctx, n2), &another)
		if n2.SystemPort = 1; n2.Agent != "" { // without an agent, it looks like a node that is not running yet
			require.ErrorContains(t, w.Cluster.AddNode(w.Ctx, n2), "127.0.0.1:1")
		}
		n2.SystemPort = secondPort(t, n2.Addr)
		require.NoError(t, w.Cluster.AddNode(w.Ctx, n2))
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		w.RequireDocuments(written)

		require.NoError(t, edit(0))
		assert.Zero(t, w.Cluster.Nodes()[1].SystemPort)
	})
}
