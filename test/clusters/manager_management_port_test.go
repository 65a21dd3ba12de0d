//go:build long

package clusters

import (
	"encoding/json"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// askManager sends a request to the management port.
func askManager(w *clustertest.World, method, path, user, password string, header http.Header) *http.Response {
	w.T.Helper()
	request, err := http.NewRequestWithContext(w.Ctx, method, "http://"+w.Cluster.ManagementAddr()+path, http.NoBody)
	require.NoError(w.T, err)
	for name := range header {
		request.Header.Set(name, header.Get(name))
	}
	if user != "" {
		request.SetBasicAuth(user, password)
	}
	transport := &http.Transport{}
	w.T.Cleanup(transport.CloseIdleConnections)
	answer, err := (&http.Client{Transport: transport}).Do(request)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _ = answer.Body.Close() })
	return answer
}

// statusOf returns the HTTP status of a GET as the nodes' user, with this password.
func statusOf(w *clustertest.World, path, password string) int {
	w.T.Helper()
	return askManager(w, "GET", path, clustertest.Admin.User, password, nil).StatusCode //nolint:bodyclose // askManager has it closed
}

func TestTheManagementPortOnlyServesUsersOfTheNodes(t *testing.T) {
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1})
	const b, bs, list = "/pools/default/b/orders", "/pools/default/bs/orders", "/pools/default/nodeServices"
	for _, c := range []struct {
		method, path, user, password string
		header                       http.Header
		want                         int
	}{
		{"GET", "/whoami", clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusOK},
		{"GET", "/whoami", clustertest.Admin.User, "guessed", nil, http.StatusUnauthorized},
		{"GET", "/whoami", "", "", nil, http.StatusUnauthorized},
		{"GET", b, "", "", nil, http.StatusUnauthorized},
		{"GET", bs, clustertest.Admin.User, "guessed", nil, http.StatusUnauthorized},
		{"GET", list, clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusOK},
		{"GET", list, "", "", nil, http.StatusUnauthorized},
		{"GET", "/pools/default/b/another", clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusNotFound},
		{"GET", "/pools/default/bs/another", clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusNotFound},
		{"POST", b, clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusMethodNotAllowed},
		{"GET", "/v1/status", clustertest.Admin.User, clustertest.Admin.Password, nil, http.StatusNotFound},
		{"GET", b, clustertest.Admin.User, clustertest.Admin.Password, http.Header{"Origin": {"http://example.com"}}, http.StatusForbidden},
	} {
		answer := askManager(w, c.method, c.path, c.user, c.password, c.header) //nolint:bodyclose // askManager has it closed
		assert.Equal(t, c.want, answer.StatusCode, "%s %s as %q", c.method, c.path, c.user)
	}
	text, err := io.ReadAll(askManager(w, "GET", b, clustertest.Admin.User, clustertest.Admin.Password, nil).Body) //nolint:bodyclose // askManager has it closed
	require.NoError(t, err)
	published, err := w.Client("n0").ClusterConfig(w.Ctx)
	require.NoError(t, err)
	assert.JSONEq(t, string(published), string(text), "it is what the nodes hand out")
}

func TestCouchbaseCLILearnsTheStateOfEachMember(t *testing.T) {
	w := clustertest.New(t, 2, 2, clustertest.Orders)
	type member struct{ OTPNode, ConfiguredHostname, Status, ClusterMembership string }
	want := []member{
		{"n0@127.0.0.1", w.Nodes["n0"].Addr(), "healthy", "active"}, {"n1@127.0.0.1", w.Nodes["n1"].Addr(), "unhealthy", "inactiveFailed"},
	}
	w.Kill("n1")
	_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}, AllowUnsafe: true})
	require.NoError(t, err)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		var pool struct{ Nodes []member }
		answer := askManager(w, "GET", "/pools/default", clustertest.Admin.User, clustertest.Admin.Password, nil) //nolint:bodyclose // askManager has it closed
		require.NoError(t, json.NewDecoder(answer.Body).Decode(&pool))
		assert.Equal(t, want, pool.Nodes)
	}, time.Minute, 100*time.Millisecond)
}

// Connectors for Kafka, Elasticsearch and others ask for these before they open a stream.
func TestConnectorsLearnTheVersionAndTheBucket(t *testing.T) {
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1})
	get := func(path string) (text string) {
		answer := askManager(w, "GET", path, clustertest.Admin.User, clustertest.Admin.Password, nil) //nolint:bodyclose // askManager has it closed
		body, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		if answer.StatusCode == http.StatusServiceUnavailable { // no node has been asked yet
			return ""
		}
		require.Equal(t, http.StatusOK, answer.StatusCode)
		return string(body)
	}
	require.Eventually(t, func() bool { return get("/pools") != "" }, 10*time.Second, 10*time.Millisecond, "the nodes tell their version")
	assert.Contains(t, get("/pools"), `"implementationVersion":"8.0.0-0000-shearpin"`)
	type node struct{ Hostname, Status string }
	nodes := func() []node {
		var bucket struct{ Nodes []node }
		require.NoError(t, json.Unmarshal([]byte(get("/pools/default/buckets/orders")), &bucket))
		return bucket.Nodes
	}
	n0, n1 := w.Nodes["n0"].Addr(), w.Nodes["n1"].Addr()
	assert.Equal(t, []node{{n0, "healthy"}, {n1, "healthy"}}, nodes())
	w.Nodes["n1"].Kill()
	assert.Equal(t, []node{{n0, "healthy"}, {n1, "unhealthy"}}, nodes())
}

// Logins are checked by the nodes, but not every node answers.
func TestLoginsWorkWhileANodeIsFrozen(t *testing.T) {
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1})
	w.Nodes["n0"].Pause()
	assert.Equal(t, http.StatusOK, statusOf(w, "/pools/default/b/orders", clustertest.Admin.Password))
	assert.Equal(t, http.StatusUnauthorized, statusOf(w, "/whoami", "guessed"))
}

func TestANodeOfAnotherClusterIsNotUsedToCheckLogins(t *testing.T) {
	w := clustertest.New(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4})
	other := &clustertest.World{T: t, Ctx: w.Ctx, Cluster: clustertest.Open(t, rebalance.Config{
		Nodes: []rebalance.Node{w.Node("n0")}, Credentials: clustertest.Admin,
	})}
	require.ErrorAs(t, other.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "sessions", VBuckets: 4}),
		new(*rebalance.NodeTakenError))
	assert.Equal(t, http.StatusOK, statusOf(w, "/whoami", clustertest.Admin.Password))
	assert.NotEqual(t, http.StatusOK, statusOf(other, "/whoami", clustertest.Admin.Password))
}

// Some clients follow the map there, and must eventually get the newest one.
func TestTheManagementPortStreamsChangesOfTheMap(t *testing.T) {
	w := clustertest.New(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1})
	answer := askManager(w, "GET", "/pools/default/bs/orders", clustertest.Admin.User, clustertest.Admin.Password, nil) //nolint:bodyclose // askManager has it closed
	require.Equal(t, http.StatusOK, answer.StatusCode)
	maps := json.NewDecoder(answer.Body)
	next := func() (servers []string) {
		var config struct {
			Table struct {
				Servers []string `json:"serverList"`
			} `json:"vBucketServerMap"`
		}
		require.NoError(t, maps.Decode(&config))
		return config.Table.Servers
	}
	require.Len(t, next(), 2)
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Keep: []string{"n1", "n2"}})
	require.NoError(t, err)
	_, err = run.Wait(w.Ctx)
	require.NoError(t, err)
	left := w.Nodes["n0"].Addr()
	for servers := next(); len(servers) != 2 || servers[0] == left || servers[1] == left; servers = next() {
	}
}

// Clients ignore a map whose revision they know. So the manager's address in the map must stay
// valid, or be published with a new revision.
func TestClientsFindARestartedManager(t *testing.T) {
	kept := store.NewMemory()
	w := clustertest.New(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, func(c *rebalance.Config) { c.Store = kept })
	before := w.Cluster.ManagementAddr()
	require.NoError(t, w.Cluster.Close(w.Ctx))
	config := rebalance.Config{Store: kept, Credentials: clustertest.Admin, Nodes: []rebalance.Node{w.Node("n0")}}
	again, err := rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	assert.Equal(t, before, again.ManagementAddr(), "the port is free, and taken again")
	require.NoError(t, again.Close(w.Ctx))

	config.Management.Listen = "localhost:0"
	again, err = rebalance.Open(w.Ctx, config)
	require.NoError(t, err)
	require.NotEqual(t, before, again.ManagementAddr())
	buckets, err := store.NewBuckets(w.Ctx, kept)
	require.NoError(t, err)
	changes, err := buckets.Watch(w.Ctx, "orders")
	require.NoError(t, err)
	for doc, err := buckets.Get(w.Ctx,
		"orders"); doc.Clients.Management != again.ManagementAddr(); doc, err = buckets.Get(w.Ctx, "orders") {
		require.NoError(t, err)
		<-changes
	}
	require.NoError(t, again.Close(w.Ctx))
}

func TestAManagementPortThatClientsCannotUseIsRefused(t *testing.T) {
	for field, m := range map[string]rebalance.Management{
		"Listen":    {Listen: "nowhere"},
		"Advertise": {Listen: "0.0.0.0:0"},
	} {
		_, err := rebalance.Open(t.Context(), rebalance.Config{Nodes: []rebalance.Node{{Name: "n0", Addr: "127.0.0.1:1"}}, Management: m})
		var wrong *rebalance.ManagementError
		require.ErrorAs(t, err, &wrong)
		assert.Equal(t, field, wrong.Field)
	}
}

// The embedded node accepts only the HELLO features that it implements.
func TestTheMapListsTheCapabilitiesOfEmbeddedNodes(t *testing.T) {
	w := clustertest.New(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4})
	text, err := w.Client("n0").ClusterConfig(w.Ctx)
	require.NoError(t, err)
	var config struct {
		Capabilities []string `json:"bucketCapabilities"`
	}
	require.NoError(t, json.Unmarshal(text, &config))
	assert.Equal(t, []string{
		"cbhello", "cccp", "collections", "dcp", "dcp.IgnorePurgedTombstones", "durableWrite", "nodesExt", "preserveExpiry", "rangeScan",
		"subdoc.AccessDeleted", "subdoc.BinaryXattr", "subdoc.DocumentMacroSupport", "subdoc.ReplaceBodyWithXattr", "subdoc.ReplicaRead",
		"subdoc.ReviveDocument", "tombstonedUserXAttrs", "touch", "xattr", "xdcrCheckpointing",
	}, config.Capabilities)
}

// Every NOT_MY_VBUCKET carries the whole map, and so do refused streams.
func TestTheMapMayBeLargerThan64KiB(t *testing.T) {
	race.Slow(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 12000, Replicas: 1})
		text, err := w.Client("n1").ClusterConfig(w.Ctx)
		require.NoError(t, err)
		require.Greater(t, len(text), 64<<10)
		foreign := 0
		for w.Map()[foreign].Active() == "n1" {
			foreign++
		}
		_, err = w.Client("n1").Get(w.Ctx, uint16(foreign), "k")
		var refused *kv.StatusError
		require.ErrorAs(t, err, &refused)
		assert.Equal(t, mcbp.StatusNotMyVBucket, refused.Status)
		assert.Len(t, refused.Config, len(text))
	})
}
