package interop

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// embeddedConfig is the equivalent of the cluster.yaml that init has written.
func (h *hosts) embeddedConfig() rebalance.Config {
	dir := h.path("cluster/n0")
	engines, err := kv.NewTLSFiles(kv.TLSPaths{CA: dir + "/ca.pem"}, nil)
	require.NoError(h.t, err)
	agents, err := kv.NewTLSFiles(kv.TLSPaths{CA: dir + "/ca.pem", Certificate: dir + "/manager.pem", Key: dir + "/manager.key"}, nil)
	require.NoError(h.t, err)
	system, err := strconv.Atoi(h.system)
	require.NoError(h.t, err)
	config := rebalance.Config{
		Store: store.NewMemory(), Credentials: h.clusterLogin(), TLSSource: engines.Config, Peers: agents.Config,
		Management: rebalance.Management{Disabled: true},
	}
	for i := range h.engines {
		host := hostAddress(i)
		config.Nodes = append(config.Nodes, rebalance.Node{
			Name: fmt.Sprint("n", i), Addr: net.JoinHostPort(host, h.port), SystemPort: system, Agent: net.JoinHostPort(host, h.agent),
		})
	}
	return config
}

func TestAnEmbeddedManagerUsesTheCommandsAgentsAndEngines(t *testing.T) {
	h := initHosts(newEmptyCluster(t), 3, 1)
	for _, p := range h.nodes {
		p.start()
	}
	ctx, cancel := context.WithTimeout(t.Context(), killTimeout)
	defer cancel()
	config := h.embeddedConfig()
	open := func() *rebalance.Cluster {
		manager, err := rebalance.Open(ctx, config)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, manager.Close(context.Background())) })
		require.NoError(t, manager.Await(ctx, rebalance.Healthy))
		return manager
	}
	manager, shop := open(), kv.Credentials{User: "shop", Password: "a long password"}
	require.NoError(t, manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 12, AnyVBuckets: true, Replicas: 1}))
	roles := []cluster.Role{"bucket_full_access:orders"}
	require.NoError(t, manager.AddUser(ctx, cluster.NewUser{Name: shop.User, Password: shop.Password, Roles: roles}))
	documents := h.sdk(shop).DefaultCollection()
	for _, key := range spreadKeys() {
		_, err := documents.Upsert(key, 1, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelMajority})
		require.NoError(t, err)
	}
	require.NoError(t, h.awaitPersisted(2))

	require.NoError(t, manager.Close(ctx))
	h.engines[2].kill()
	h.engines[2].start()
	h.loadOrders(2)
	require.ErrorIs(t, h.login(h.endpoint(2, shop), "orders"), mcbp.StatusNoAccess, "no manager has checked its copies")
	manager = open()
	require.NoError(t, h.login(h.endpoint(2, shop), "orders"))

	run, err := manager.Rebalance(ctx, rebalance.Request{Remove: []string{"n1"}})
	require.NoError(t, err)
	report, err := run.Wait(ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome, report.Err)
	documents = h.sdk(shop).DefaultCollection()
	for _, key := range spreadKeys() {
		_, err := documents.Get(key, nil)
		assert.NoError(t, err, key)
	}
}
