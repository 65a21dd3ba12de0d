package rebalance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// A server without a known address counts as silent: the janitor reports it, and changes nothing
// that depends on it.
func TestAStoreWithUnknownServersCanBeOpened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		fc.close()
		_, revision, err := fc.store.Get(t.Context(), record.Cluster.String())
		require.NoError(t, err)
		require.NoError(t, fc.store.Delete(t.Context(), record.Cluster.String(), revision), "who its servers are is forgotten")
		config, err := settings.Check(Config{Store: fc.store, Nodes: []Node{fakeNodeNamed(0)}})
		require.NoError(t, err)
		buckets, err := store.NewBuckets(t.Context(), fc.store)
		require.NoError(t, err)
		fc.cluster, err = newCluster(config, derived{}, buckets, fc.world.network).start(t.Context())
		require.NoError(t, err)
		defer fc.close()
		require.ErrorIs(t, fc.janitor().Problem(), ErrUnknownNode)
		assert.Equal(t, fc.before, fc.world.data())
	})
}

func TestTheTreeShowsEverySupervisedProcess(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		tree, err := fc.cluster.Tree(t.Context())
		require.NoError(t, err)
		seen := map[string]bool{}
		var walk func(n supervisor.Node)
		walk = func(n supervisor.Node) {
			seen[n.ID] = true
			for _, child := range n.Children {
				walk(child)
			}
		}
		walk(tree)
		for _, id := range []string{
			"members", "control", "publisher", janitor.Name, orchestrator.Name, "orders on n0", "orders on n2", "replications", "agent",
		} {
			assert.True(t, seen[id], id)
		}
		assert.False(t, seen["orders on n3"], "it holds nothing")
	})
}

func TestAClosedClusterReturnsErrClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		fc.close()
		fc.close()
		_, err := fc.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, ErrClosed)
		_, err = fc.cluster.Janitor(t.Context())
		require.ErrorIs(t, err, ErrClosed)
		_, err = fc.cluster.State(t.Context())
		require.ErrorIs(t, err, ErrClosed)
		require.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "more"}), ErrClosed)
		require.NotErrorIs(t, err, ErrRebalanceRunning)
	})
}

func TestAClosedClusterIsDoneWithoutAnError(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.Err())
		select {
		case <-fc.cluster.Done():
			assert.Fail(t, "it is open")
		default:
		}
		fc.close()
		<-fc.cluster.Done()
		assert.NoError(t, fc.cluster.Err())
		fc.open(3)
	})
}

func TestAClusterWhoseRootWasKilledIsDone(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.cluster.root.Exit(actors.Killed)
		<-fc.cluster.Done()
		assert.ErrorIs(t, fc.cluster.Err(), actors.Killed)
	})
}

func TestClusterReportsCauseWhenSupervisorsGiveUp(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for fc.cluster.root.Alive() {
			fc.cluster.system.Whereis(orchestrator.Name).Exit(actors.Killed)
			synctest.Wait()
		}
		var gaveUp *supervisor.GaveUpError
		require.ErrorAs(t, fc.cluster.Err(), &gaveUp)
		assert.ErrorIs(t, gaveUp, actors.Killed)
	})
}

func TestEveryConnectionOptionReachesTheEndpoints(t *testing.T) {
	refused := errors.New("refused")
	config := Config{
		Nodes:       []Node{{Name: "n0", Addr: "[::1]:11210"}},
		Credentials: kv.Credentials{User: "manager", Password: "secret"},
		TLSSource:   func() (*tls.Config, error) { return nil, refused },
		Mechanisms:  []kv.Mechanism{kv.ScramSHA256}, AllowPlainAuth: true,
		Dial:   func(context.Context, string, string) (net.Conn, error) { return nil, refused },
		Limits: Limits{Replication: dcp.Limits{Connect: 3 * time.Second}},
	}
	config, err := settings.Check(config)
	require.NoError(t, err)
	table := catalog.NewMembers(config)
	added := Member{Name: "n1", Addr: "127.0.0.1:11210", Membership: Active}
	require.NoError(t, table.Check(added.Node))
	table.Follow(&catalog.ClusterDocument{Members: []Member{{Node: config.Nodes[0], Membership: Active}, added}}, 1)
	for name, addr := range map[string]string{"n0": "[::1]:11210", "n1": "127.0.0.1:11210"} {
		ep, ok := table.Endpoint(name)
		require.True(t, ok)
		assert.Equal(t, name, ep.Node)
		assert.Equal(t, addr, ep.Addr)
		assert.Equal(t, config.Credentials, ep.Credentials)
		assert.Equal(t, config.Mechanisms, ep.Mechanisms)
		assert.True(t, ep.AllowPlainAuth)
		assert.Equal(t, 3*time.Second, ep.StepTimeout)
		_, err := ep.TLSSource()
		require.ErrorIs(t, err, refused)
		_, err = ep.Dial(t.Context(), "tcp", addr)
		require.ErrorIs(t, err, refused)
	}
	_, ok := table.Endpoint("n2")
	assert.False(t, ok)

	config.TLSSource, config.TLS = nil, &tls.Config{}
	ep, ok := catalog.NewMembers(config).Endpoint("n0")
	require.True(t, ok)
	assert.Same(t, config.TLS, ep.TLS)
}

// An unusable option is refused when the cluster is opened or the node is added, and not at the
// first connection.
func TestConnectionOptionsAreValidatedBeforeConnecting(t *testing.T) {
	good := Config{Nodes: []Node{{Name: "n0", Addr: "127.0.0.1:11210"}}, Credentials: kv.Credentials{User: "manager", Password: "secret"}}
	for field, change := range map[string]func(*Config){
		"Addr": func(c *Config) { c.Nodes = []Node{{Name: "n0", Addr: "127.0.0.1:0"}} },
		"TLSSource": func(c *Config) {
			c.TLS, c.TLSSource = &tls.Config{}, func() (*tls.Config, error) { return &tls.Config{}, nil }
		},
		"TLS":              func(c *Config) { c.TLS = &tls.Config{MaxVersion: tls.VersionTLS11} },
		"Mechanisms":       func(c *Config) { c.Mechanisms = []kv.Mechanism{"LOGIN"} },
		"Credentials.User": func(c *Config) { c.Credentials.User = "" },
	} {
		c := good
		change(&c)
		_, err := settings.Check(c)
		var wrong *kv.EndpointError
		require.ErrorAs(t, err, &wrong)
		assert.Equal(t, field, wrong.Field)
		var node *NodeError
		require.ErrorAs(t, err, &node)
		assert.Equal(t, "n0", node.Node)
		assert.NotContains(t, err.Error(), "secret")
	}
	table := catalog.NewMembers(good)
	var wrong *kv.EndpointError
	require.ErrorAs(t, table.Check(Node{Name: "n1", Addr: "127.0.0.1:http"}), &wrong)
	assert.Equal(t, "Addr", wrong.Field)
	_, ok := table.Get("n1")
	assert.False(t, ok)
}

func TestPrintingAConfigOrClusterDoesNotShowThePassword(t *testing.T) {
	c, err := settings.Check(Config{
		Nodes: []Node{{Name: "n0", Addr: "127.0.0.1:11210"}}, Credentials: kv.Credentials{User: "manager", Password: "pa55w0rd"},
	})
	require.NoError(t, err)
	cluster := newCluster(c, derived{}, nil, (*Cluster).sockets)
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%d"} {
		for _, value := range []any{c, &c, catalog.NewMembers(c), cluster} {
			assert.NotContains(t, fmt.Sprintf(verb, value), "pa55w0rd")
		}
	}
	require.NoError(t, cluster.system.Close(t.Context()))
}

func TestDivergedChangesAreSavedNextToTheStoreFileByDefault(t *testing.T) {
	folder := t.TempDir()
	file, err := store.OpenFile(filepath.Join(folder, "cluster.db"))
	require.NoError(t, err)
	defer file.Close()
	for given, wanted := range map[string]string{"": filepath.Join(folder, "diverged"), "elsewhere": "elsewhere"} {
		c, err := Open(t.Context(), Config{
			Nodes: []Node{fakeNodeNamed(0)}, Store: file, DivergedFolder: given, Management: Management{Disabled: true},
			Dial: func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed },
		})
		require.NoError(t, err)
		assert.Equal(t, wanted, c.janitor.DivergedFolder)
		require.NoError(t, c.Close(t.Context()))
	}
}
