//go:build long

package rebalance_test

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
)

// ask is a client's question to the manager.
func (w *world) ask(method, path, user, password string, header http.Header) *http.Response {
	w.t.Helper()
	request, err := http.NewRequestWithContext(w.ctx, method, "http://"+w.cluster.ManagementAddr()+path, http.NoBody)
	require.NoError(w.t, err)
	for name := range header {
		request.Header.Set(name, header.Get(name))
	}
	if user != "" {
		request.SetBasicAuth(user, password)
	}
	transport := &http.Transport{}
	w.t.Cleanup(transport.CloseIdleConnections)
	answer, err := (&http.Client{Transport: transport}).Do(request)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = answer.Body.Close() })
	return answer
}

func TestTheManagerAnswersTheUsersOfTheNodes(t *testing.T) {
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}, noFault)
	const b, bs, list = "/pools/default/b/orders", "/pools/default/bs/orders", "/pools/default/nodeServices"
	for _, c := range []struct {
		method, path, user, password string
		header                       http.Header
		want                         int
	}{
		{"GET", "/whoami", admin.User, admin.Password, nil, http.StatusOK},
		{"GET", "/whoami", admin.User, "guessed", nil, http.StatusUnauthorized},
		{"GET", "/whoami", "", "", nil, http.StatusUnauthorized},
		{"GET", b, "", "", nil, http.StatusUnauthorized},
		{"GET", bs, admin.User, "guessed", nil, http.StatusUnauthorized},
		{"GET", list, admin.User, admin.Password, nil, http.StatusOK},
		{"GET", list, "", "", nil, http.StatusUnauthorized},
		{"GET", "/pools/default/b/another", admin.User, admin.Password, nil, http.StatusNotFound},
		{"GET", "/pools/default/bs/another", admin.User, admin.Password, nil, http.StatusNotFound},
		{"POST", b, admin.User, admin.Password, nil, http.StatusMethodNotAllowed},
		{"GET", "/v1/status", admin.User, admin.Password, nil, http.StatusNotFound},
		{"GET", b, admin.User, admin.Password, http.Header{"Origin": {"http://example.com"}}, http.StatusForbidden},
	} {
		answer := w.ask(c.method, c.path, c.user, c.password, c.header) //nolint:bodyclose // ask has it closed
		assert.Equal(t, c.want, answer.StatusCode, "%s %s as %q", c.method, c.path, c.user)
	}
	text, err := io.ReadAll(w.ask("GET", b, admin.User, admin.Password, nil).Body) //nolint:bodyclose // ask has it closed
	require.NoError(t, err)
	published, err := w.client("n0").ClusterConfig(w.ctx)
	require.NoError(t, err)
	assert.JSONEq(t, string(published), string(text), "it is what the nodes hand out")
}

// Connectors for Kafka, Elasticsearch and others ask for these before they open a stream.
func TestConnectorsLearnTheVersionAndTheBucket(t *testing.T) {
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}, noFault)
	get := func(path string) (text string) {
		answer := w.ask("GET", path, admin.User, admin.Password, nil) //nolint:bodyclose // ask has it closed
		body, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		if answer.StatusCode == http.StatusServiceUnavailable { // no node has been asked yet
			return ""
		}
		require.Equal(t, http.StatusOK, answer.StatusCode)
		return string(body)
	}
	require.Eventually(t, func() bool { return get("/pools") != "" }, 10*time.Second, 10*time.Millisecond, "the nodes tell their version")
	assert.JSONEq(t, `{"implementationVersion":"8.0.0-0000-shearpin"}`, get("/pools"))
	type node struct{ Hostname, Status string }
	nodes := func() []node {
		var bucket struct{ Nodes []node }
		require.NoError(t, json.Unmarshal([]byte(get("/pools/default/buckets/orders")), &bucket))
		return bucket.Nodes
	}
	n0, n1 := w.nodes["n0"].Addr(), w.nodes["n1"].Addr()
	assert.Equal(t, []node{{n0, "healthy"}, {n1, "healthy"}}, nodes())
	w.nodes["n1"].Kill()
	assert.Equal(t, []node{{n0, "healthy"}, {n1, "unhealthy"}}, nodes())
}

// Logins are checked by the nodes, but not every node answers.
func TestAFrozenNodeKeepsNobodyFromLoggingIn(t *testing.T) {
	w := newWorld(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}, noFault)
	w.nodes["n0"].Pause()
	assert.Equal(t, http.StatusOK, w.ask("GET", "/pools/default/b/orders", admin.User, admin.Password, nil).StatusCode) //nolint:bodyclose // ask has it closed
	assert.Equal(t, http.StatusUnauthorized, w.ask("GET", "/whoami", admin.User, "guessed", nil).StatusCode)            //nolint:bodyclose // ask has it closed
}

func TestUsersOfAnotherClustersNodeDoNotGetIn(t *testing.T) {
	w := newWorld(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault)
	other := &world{t: t, ctx: w.ctx, cluster: managed(t, rebalance.Config{Nodes: []rebalance.Node{w.node("n0")}, Credentials: admin})}
	require.ErrorAs(t, other.cluster.CreateBucket(w.ctx, rebalance.BucketConfig{Name: "sessions", VBuckets: 4}), new(*rebalance.NodeTakenError))
	assert.Equal(t, http.StatusOK, w.ask("GET", "/whoami", admin.User, admin.Password, nil).StatusCode)        //nolint:bodyclose // ask has it closed
	assert.NotEqual(t, http.StatusOK, other.ask("GET", "/whoami", admin.User, admin.Password, nil).StatusCode) //nolint:bodyclose // ask has it closed
}

// Some clients follow the map there, and must hear of every change in the end.
func TestTheManagerTellsWhoFollowsTheMap(t *testing.T) {
	w := newWorld(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}, noFault)
	answer := w.ask("GET", "/pools/default/bs/orders", admin.User, admin.Password, nil) //nolint:bodyclose // ask has it closed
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
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n2")))
	run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{Keep: []string{"n1", "n2"}})
	require.NoError(t, err)
	_, err = run.Wait(w.ctx)
	require.NoError(t, err)
	left := w.nodes["n0"].Addr()
	for servers := next(); len(servers) != 2 || servers[0] == left || servers[1] == left; servers = next() {
	}
}

// Clients ignore a map of a revision that they know, so what it says of the manager has to stay true, or be told anew.
func TestClientsFindTheManagerThatWasStartedAgain(t *testing.T) {
	kept := store.NewMemory()
	w := newWorld(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault, func(c *rebalance.Config) { c.Store = kept })
	before := w.cluster.ManagementAddr()
	require.NoError(t, w.cluster.Close(w.ctx))
	config := rebalance.Config{Store: kept, Credentials: admin, Nodes: []rebalance.Node{w.node("n0")}}
	again, err := rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	assert.Equal(t, before, again.ManagementAddr(), "the port is free, and taken again")
	require.NoError(t, again.Close(w.ctx))

	config.Management.Listen = "localhost:0"
	again, err = rebalance.Open(w.ctx, config)
	require.NoError(t, err)
	require.NotEqual(t, before, again.ManagementAddr())
	buckets, err := store.NewBuckets(w.ctx, kept)
	require.NoError(t, err)
	changes, err := buckets.Watch(w.ctx, "orders")
	require.NoError(t, err)
	for doc, err := buckets.Get(w.ctx, "orders"); doc.Clients.Management != again.ManagementAddr(); doc, err = buckets.Get(w.ctx, "orders") {
		require.NoError(t, err)
		<-changes
	}
	require.NoError(t, again.Close(w.ctx))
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

// The embedded node agrees to what it can do, and to nothing else.
func TestTheMapOfEmbeddedNodesListsWhatTheyCanDo(t *testing.T) {
	w := newWorld(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault)
	text, err := w.client("n0").ClusterConfig(w.ctx)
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
	w := newWorld(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 12000, Replicas: 1}, noFault)
	text, err := w.client("n1").ClusterConfig(w.ctx)
	require.NoError(t, err)
	require.Greater(t, len(text), 64<<10)
	foreign := 0
	for w.activeMap()[foreign].Active() == "n1" {
		foreign++
	}
	_, err = w.client("n1").Get(w.ctx, uint16(foreign), "k")
	var refused *kv.StatusError
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, mcbp.StatusNotMyVBucket, refused.Status)
	assert.Len(t, refused.Config, len(text))
}
