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
func (s *site) closedProd() rebalance.Config {
	config := s.config(s.startNew("n0", "n1")...)
	config.Name = "prod"
	c := s.open(config)
	require.NoError(s.t, c.CreateBucket(s.ctx, orders))
	s.write(s.client("n0"), "prod")
	require.NoError(s.t, c.Close(s.ctx))
	return config
}

func (s *site) openError(config rebalance.Config) error {
	c, err := rebalance.Open(s.ctx, config)
	if err == nil {
		require.NoError(s.t, c.Close(s.ctx))
	}
	return err
}

func TestOpenRefusesTheStoreOfAnotherCluster(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		s.closedProd()
		before, staging := s.stored(), s.config(rebalance.Node{Name: "n0", Addr: "staging" + enginePort})
		staging.Name = "staging"
		require.ErrorContains(t, s.openError(staging), `that cluster is named "prod"`)
		assert.Equal(t, before, s.stored())
	})
}

func TestOpenRefusesANewAddressWhileTheOldEngineAnswers(t *testing.T) {
	withAndWithoutAgents(t, func(t *testing.T, s *site) {
		prod := s.closedProd()
		err := s.openError(s.config(prod.Nodes[0], s.start("n1", "elsewhere", t.TempDir()).Node))
		require.ErrorAs(t, err, new(*rebalance.AnotherEngineError))
		assert.Equal(t, prod.Nodes, s.open(s.config()).Nodes())
		s.requireValue(s.client("n0"), "prod")
	})
}

func TestAClusterIsRenamedAndThenGetsNewAddresses(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, s *site) {
		config := s.closedProd()
		config.Name = "live"
		require.NoError(t, s.openError(config))
		config.Nodes = []rebalance.Node{s.move("n0", "new0").Node, s.move("n1", "new1").Node}
		assert.Equal(t, config.Nodes, s.open(config).Nodes())
		s.requireValue(s.client("n0"), "prod")
	})
}

func TestAStandbysOutdatedNodesAreIgnored(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		nodes := s.startNew("n0", "n1")
		config := s.config(nodes...)
		config.NodesOnlySeed = true
		leader := s.open(config)
		require.NoError(t, leader.CreateBucket(s.ctx, orders))
		require.NoError(t, leader.Close(s.ctx))

		config.Nodes = []rebalance.Node{{Name: "n0", Addr: "former" + enginePort}, {Name: "removed", Addr: "removed" + enginePort}}
		standby := s.open(config)
		_, err := standby.Reconfigure(s.ctx, config)
		require.NoError(t, err)
		assert.Equal(t, nodes, standby.Nodes())
	})
}

func TestOpenAcceptsAnotherAddressOfTheSameEngine(t *testing.T) {
	onSite(t, false, func(t *testing.T, s *site) {
		config := s.closedProd()
		config.Nodes[1].Addr = "alias.n1" + enginePort
		config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			return s.dialer("manager")(ctx, network, strings.TrimPrefix(addr, "alias."))
		}
		assert.Equal(t, config.Nodes, s.open(config).Nodes())
	})
}
