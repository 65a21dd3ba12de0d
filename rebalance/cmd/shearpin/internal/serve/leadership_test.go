package serve_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	testlong "github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/etcdtest"
)

// managerGroup are managers with their store in etcd, and a node with its agent.
type managerGroup struct {
	t    *testing.T
	dir  string
	etcd *etcdtest.Server
	node *kvnode.Node
	text string
}

func newSeveral(t *testing.T) *managerGroup {
	t.Helper()
	dir, err := os.MkdirTemp("", "lead") //nolint:usetesting // as in newTestManager
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	g := &managerGroup{t: t, dir: dir}
	g.etcd, err = etcdtest.Start()
	require.NoError(t, err)
	t.Cleanup(g.etcd.Close)
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	g.node = node
	agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, agent.Close(context.Background())) })
	g.text = fmt.Sprintf("nodes: [{name: n0, addr: %q, agent: %q}]\n"+
		"etcd: {endpoints: [%q], prefix: /shearpin/test}\njanitor_interval: 1h\n",
		node.Addr(), agent.Addr(), g.etcd.URL())
	return g
}

// start starts a manager, with these buckets in its configuration.
func (g *managerGroup) start(name string, buckets ...string) (*serve.Manager, *client.Client) {
	g.t.Helper()
	text := fmt.Sprintf("%scontrol: {socket: %s.sock}\nbuckets:\n", g.text, name)
	for _, bucket := range buckets {
		text += fmt.Sprintf("  - {name: %s, vbuckets: 4, replicas: 0}\n", bucket)
	}
	c, err := config.Parse(filepath.Join(g.dir, name+".yaml"), []byte(text))
	require.NoError(g.t, err)
	manager, err := serve.Start(g.t.Context(), c, slog.New(slog.DiscardHandler), nil)
	require.NoError(g.t, err)
	api := client.NewSocketClient(manager.Socket())
	g.t.Cleanup(api.Close)
	return manager, api
}

func (g *managerGroup) close(m *serve.Manager) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	require.NoError(g.t, m.Close(ctx))
}

func (g *managerGroup) ready(m *serve.Manager) {
	g.t.Helper()
	select {
	case <-m.Ready():
	case err := <-m.Failed():
		require.NoError(g.t, err)
	case <-time.After(within):
		require.Fail(g.t, "it does not lead")
	}
}

func (g *managerGroup) metric(c *client.Client) string {
	g.t.Helper()
	var text strings.Builder
	require.NoError(g.t, c.Copy(g.t.Context(), "/metrics", &text))
	_, after, _ := strings.Cut(text.String(), "\nshearpin_leader ")
	value, _, _ := strings.Cut(after, "\n")
	return value
}

func (g *managerGroup) refuses(c *client.Client, method, path string) string {
	g.t.Helper()
	var refused *client.Problem
	require.ErrorAs(g.t, c.Do(g.t.Context(), method, path, nil, nil), &refused)
	assert.Equal(g.t, client.CodeNotLeader, refused.Code)
	return refused.Text
}

func (g *managerGroup) buckets(c *client.Client) (names []string) {
	g.t.Helper()
	var status client.Status
	require.NoError(g.t, c.Do(g.t.Context(), http.MethodGet, client.Prefix+"/status", nil, &status))
	assert.Empty(g.t, status.Configuration.Missing)
	assert.Empty(g.t, status.Configuration.Differences)
	for _, b := range status.Buckets {
		names = append(names, b.Name)
	}
	return names
}

func TestOneOfSeveralManagersLeads(t *testing.T) {
	g := newSeveral(t)
	first, toFirst := g.start("m1", "orders")
	g.ready(first)
	assert.Equal(t, "1", g.metric(toFirst))

	second, toSecond := g.start("m2", "returns")
	require.Eventually(t, func() bool {
		return strings.Contains(g.refuses(toSecond, http.MethodGet, "/readyz"), fmt.Sprintf("(pid %d) leads the cluster", os.Getpid()))
	}, within, time.Millisecond)
	require.NoError(t, toSecond.Do(t.Context(), http.MethodGet, "/healthz", nil, nil))
	assert.Equal(t, "0", g.metric(toSecond))
	g.refuses(toSecond, http.MethodPost, client.Prefix+"/janitor")
	g.refuses(toSecond, http.MethodGet, client.Prefix+"/status")
	g.refuses(toSecond, http.MethodGet, client.Prefix+"/diagnostics/nodes")
	g.refuses(toSecond, http.MethodGet, client.Prefix+"/diagnostics/engines")
	_, err := second.Reload(t.Context())
	require.Error(t, err, "there is no such file")
	both := client.NewLeaderClient(toSecond, toFirst)
	assert.Equal(t, []string{"orders"}, g.buckets(both))

	g.close(first)
	g.ready(second)
	assert.Equal(t, "1", g.metric(toSecond))
	assert.Equal(t, []string{"orders"}, g.buckets(both), "the bucket of its own configuration no longer counts")
	g.close(second)
	for _, key := range g.etcd.Keys() {
		assert.NotContains(t, key, "leader", "the next one could lead at once")
	}
}

// The first leader has created only one of the buckets. The next one continues with the other.
func TestNextLeaderCreatesRemainingBuckets(t *testing.T) {
	g := newSeveral(t)
	require.NoError(t, g.node.CreateBucket("returns", 2)) // it is too small
	missing := func(c *client.Client) string {
		var status client.Status
		if c.Do(t.Context(), http.MethodGet, client.Prefix+"/status", nil, &status) != nil || len(status.Configuration.Missing) != 1 {
			return ""
		}
		return status.Configuration.Missing[0].String()
	}
	for _, name := range []string{"m1", "m2"} {
		manager, api := g.start(name, "orders", "returns")
		require.Eventually(t, func() bool { return strings.Contains(missing(api), "2 vbuckets") }, within, time.Millisecond, name)
		g.close(manager)
	}
}

func TestAManagerFailsWhenItLosesItsStore(t *testing.T) {
	testlong.Only(t)
	g := newSeveral(t)
	manager, _ := g.start("m1", "orders")
	g.ready(manager)
	assert.Equal(t, time.Hour, manager.TimeToClose(time.Hour))
	g.etcd.EndLeases()
	require.ErrorContains(t, <-manager.Failed(), "store lost")
	assert.Equal(t, time.Second, manager.TimeToClose(time.Hour))
	<-manager.Cluster().Done()
	g.close(manager)
}

func TestAStandbyCanBeClosed(t *testing.T) {
	testlong.Only(t)
	t.Parallel()
	g := newSeveral(t)
	g.etcd.Close()
	manager, api := g.start("m1", "orders")
	require.Eventually(t, func() bool {
		return strings.Contains(g.refuses(api, http.MethodGet, "/readyz"), "the store is unavailable, since ")
	}, within, time.Millisecond)
	assert.NotContains(t, g.refuses(api, http.MethodGet, "/readyz"), "127.0.0.1")
	assert.Contains(t, g.refuses(api, http.MethodGet, client.Prefix+"/status"), "127.0.0.1")
	g.close(manager)
}

func TestTheLeaderReportsStandbysAndEtcd(t *testing.T) {
	testlong.Only(t)
	t.Parallel()
	g := newSeveral(t)
	leader, api := g.start("m1", "orders")
	g.ready(leader)
	standby, _ := g.start("m2", "orders")
	g.etcd.Become(etcdtest.Identity{Version: "3.5.1", Alarms: []string{"memberID:1 alarm:NOSPACE"}})
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		status, err := api.Status(t.Context())
		require.NoError(c, err)
		assert.Len(c, status.Managers.Standbys, 1)
		assert.Equal(c, []client.EtcdMember{
			{Endpoint: g.etcd.URL(), Version: "3.5.1", Problem: "it reports: memberID:1 alarm:NOSPACE", Full: true, Outdated: true},
		}, status.Managers.Etcd)
	}, within, 10*time.Millisecond)
	g.close(standby)
	g.close(leader)
}

func TestTheStoreOfAnotherClusterIsRefused(t *testing.T) {
	g := newSeveral(t)
	nodes := g.text
	for _, name := range []string{"shop", "renamed"} {
		g.text = nodes + "name: " + name + "\n"
		own, _ := g.start("m1", "orders")
		g.ready(own)
		g.close(own)
	}
	other := newSeveral(t)
	other.text = strings.Replace(other.text, other.etcd.URL(), g.etcd.URL(), 1) + "name: billing\n"
	stranger, _ := other.start("m1", "orders")
	require.ErrorContains(t, <-stranger.Failed(), "if this is the right store, set `name: \"renamed\"`")
	other.close(stranger)
}

func TestBucketIsNotCreatedIfQuotaLacksUnit(t *testing.T) {
	g := newSeveral(t)
	manager, api := g.start("m1", "orders", "carts, quota: 256")
	require.Eventually(t, func() bool {
		status, err := api.Status(t.Context())
		return err == nil && strings.Contains(fmt.Sprint(status.Configuration.Missing), "256: is too small")
	}, within, time.Millisecond)
	_, err := api.CreateBucket(t.Context(), client.Bucket{Name: "returns", QuotaBytes: 256})
	require.ErrorContains(t, err, "too small")
	_, err = api.EditBucket(t.Context(), "orders", rebalance.BucketEdit{QuotaBytes: new(int64(256))})
	require.ErrorContains(t, err, "too small")
	g.close(manager)
}
