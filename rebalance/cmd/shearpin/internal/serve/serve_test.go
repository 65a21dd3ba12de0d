package serve_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/store"
	testlong "github.com/shearpin/shearpin/test/long"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// within bounds every wait.
const within = time.Minute

// token is for callers over TCP.
const token = "0123456789abcdef"

// testManager is a manager of two nodes, with its control API on a socket and over TCP.
type testManager struct {
	t       *testing.T
	dir     string
	script  *fault.Script // of the second node
	fault   *fault.Fault  // the latest one
	text    string        // the configuration, without the additions
	config  *config.Config
	manager *serve.Manager
	client  *client.Client
}

// newTestManager starts the nodes and the manager; rest is appended to its configuration.
func newTestManager(t *testing.T, rest string) *testManager {
	t.Helper()
	dir, err := os.MkdirTemp("", "serve") //nolint:usetesting // the path of a socket must be short, and that has the test's name in it
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	m := &testManager{t: t, dir: dir, script: fault.NewScript(1)}
	text := "nodes:\n"
	for i := range 2 {
		options := kvnode.Options{Name: fmt.Sprintf("n%d", i)}
		if i == 1 {
			options.Faults = m.script
		}
		node, err := kvnode.Start(options)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, node.Close()) })
		text += fmt.Sprintf("  - {name: n%d, addr: %q}\n", i, node.Addr())
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte(token+"\n"), 0o600))
	text += "store: s.db\njanitor_interval: 1h\ncontrol: {socket: c.sock, listen: \"127.0.0.1:0\", token_file: token}\n"
	m.text = text
	m.config, err = config.Parse(filepath.Join(dir, "c.yaml"), []byte(text+rest))
	require.NoError(t, err)
	m.manager, err = serve.Start(t.Context(), m.config, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	m.client = client.NewSocketClient(m.manager.Socket())
	t.Cleanup(func() {
		m.close()
		m.client.Close()
	})
	return m
}

// close closes the manager, once.
func (m *testManager) close() {
	if m.manager == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	assert.NoError(m.t, m.manager.Close(ctx))
	m.manager = nil
}

func (m *testManager) ready() {
	select {
	case <-m.manager.Ready():
	case <-time.After(within):
		require.Fail(m.t, "the buckets did not come")
	}
}

// send sends a request over TCP, with the token unless edit removes it.
func (m *testManager) send(method, path, body string, edit func(*http.Request)) (status int, answer string) {
	m.t.Helper()
	r, err := http.NewRequestWithContext(m.t.Context(), method, "http://"+m.manager.Addr()+path, strings.NewReader(body))
	require.NoError(m.t, err)
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	r.Close = true
	if edit != nil {
		edit(r)
	}
	out, err := http.DefaultClient.Do(r)
	require.NoError(m.t, err)
	defer out.Body.Close()
	text, err := io.ReadAll(out.Body)
	require.NoError(m.t, err)
	return out.StatusCode, string(text)
}

// code is the code of the problem in an answer.
func code(t *testing.T, answer string) string {
	t.Helper()
	var body struct{ Error client.Problem }
	require.NoError(t, json.Unmarshal([]byte(answer), &body), answer)
	return body.Error.Code
}

func TestRequestsOverTCPNeedTheToken(t *testing.T) {
	m := newTestManager(t, "")
	for name, header := range map[string]string{
		"none": "", "another": "Bearer 0123456789abcdeX", "a part": "Bearer 0123", "more": "Bearer " + token + "0",
		"another scheme": "Basic " + token, "no scheme": token, "an empty one": "Bearer ",
	} {
		for _, path := range []string{"/api/v1/status", "/metrics", "/nothing"} {
			status, answer := m.send(http.MethodGet, path, "", func(r *http.Request) { r.Header.Set("Authorization", header) })
			assert.Equal(t, http.StatusUnauthorized, status, name)
			assert.Equal(t, client.CodeUnauthorised, code(t, answer), name)
		}
	}
	status, _ := m.send(http.MethodGet, "/api/v1/status", "", nil)
	assert.Equal(t, http.StatusOK, status)
	status, answer := m.send(http.MethodGet, "/healthz", "", func(r *http.Request) { r.Header.Del("Authorization") })
	assert.Equal(t, http.StatusOK, status, "a probe has no token")
	assert.JSONEq(t, `{"status":"ok"}`, answer)
}

// A web page could make a browser on this machine send requests, through a domain name of its own
// or from another origin.
func TestCrossSiteRequestsAreRefused(t *testing.T) {
	m := newTestManager(t, "")
	status, answer := m.send(http.MethodGet, "/api/v1/status", "", func(r *http.Request) { r.Host = "example.com:80" })
	assert.Equal(t, http.StatusForbidden, status)
	assert.Contains(t, answer, `"field":"Host","value":"example.com:80"`)
	status, answer = m.send(http.MethodGet, "/healthz", "", func(r *http.Request) { r.Host = "example.com" })
	assert.Equal(t, http.StatusForbidden, status, answer)
	status, answer = m.send(http.MethodGet, "/api/v1/status", "", func(r *http.Request) { r.Header.Set("Origin", "http://localhost") })
	assert.Equal(t, http.StatusForbidden, status)
	assert.Contains(t, answer, `"field":"Origin"`)
	status, answer = m.send(http.MethodPost, "/api/v1/janitor", "", func(r *http.Request) { r.Header.Set("Content-Type", "text/plain") })
	assert.Equal(t, http.StatusUnsupportedMediaType, status)
	assert.Equal(t, client.CodeNotJSON, code(t, answer))
	for _, host := range []string{"localhost:1", "127.0.0.1", "[::1]:7"} {
		status, _ = m.send(http.MethodGet, "/api/v1/status", "", func(r *http.Request) { r.Host = host })
		assert.Equal(t, http.StatusOK, status, host)
	}
}

func TestOnlyTheManagersOwnOriginIsAccepted(t *testing.T) {
	m := newTestManager(t, "")
	for origin, want := range map[string]int{
		"http://" + m.manager.Addr(): http.StatusOK, "http://127.0.0.1:1": http.StatusForbidden, "null": http.StatusForbidden,
	} {
		status, answer := m.send(http.MethodPost, "/api/v1/janitor", "", func(r *http.Request) { r.Header.Set("Origin", origin) })
		assert.Equal(t, want, status, answer)
	}
	for path, want := range map[string]int{
		"/": 200, "/page/main.js": 200, "/page/none.js": 404, "/page/..%2Fpage.go": 404, "/api/v1/live": 401,
	} {
		status, _ := m.send(http.MethodGet, path, "", func(r *http.Request) { r.Header.Del("Authorization") })
		assert.Equal(t, want, status, path)
	}

	// ssh can forward a port to the socket, where nobody needs a token.
	forwarded := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.manager.Socket())
	}}
	defer forwarded.CloseIdleConnections()
	for _, c := range []struct {
		host, origin, agent string
		want                int
	}{
		{"localhost:8092", "http://localhost:8092", "Mozilla/5.0", http.StatusOK},
		{"localhost:8092", "http://localhost:3000", "Mozilla/5.0", http.StatusForbidden},
		{"example.com:8092", "http://example.com:8092", "changed by the page", http.StatusForbidden},
		{"example.com:8092", "", "Mozilla/5.0", http.StatusForbidden},
		{"example.com:8092", "", "changed by the page", http.StatusForbidden},
		{"anything", "", "python-requests/2", http.StatusOK},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+c.host+"/api/v1/janitor", nil)
		require.NoError(t, err)
		r.Header = http.Header{
			"Origin": {c.origin}, "User-Agent": {c.agent}, "Connection": {"keep-alive"}, "Content-Type": {"application/json"},
		}
		answer, err := forwarded.RoundTrip(r)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		assert.Equal(t, c.want, answer.StatusCode, c)
	}
}

func TestBadRequestsAreRefusedWithACode(t *testing.T) {
	testlong.Only(t)
	m := newTestManager(t, "buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n")
	m.ready()
	for _, c := range []struct {
		method, path, body string
		status             int
		code, text         string
	}{
		{http.MethodGet, "/api/v1/nothing", "", 404, client.CodeNotFound, "there is no GET /api/v1/nothing"},
		{http.MethodPut, "/api/v1/status", "", 404, client.CodeNotFound, "there is no PUT /api/v1/status"},
		{http.MethodPost, "/api/v1/rebalances", "{", 400, client.CodeBadRequest, "unexpected EOF"},
		{http.MethodPost, "/api/v1/rebalances", `{"kep": []}`, 400, client.CodeBadRequest, `unknown field \"kep\"`},
		{http.MethodPost, "/api/v1/rebalances", `{"keep": 7}`, 400, client.CodeBadRequest, `"field":"keep","value":"number"`},
		{http.MethodPost, "/api/v1/rebalances", `{} {}`, 400, client.CodeBadRequest, "unexpected data after the JSON value"},
		{http.MethodPost, "/api/v1/rebalances", `{"keep": ["n7"]}`, 404, client.CodeUnknownNode, `unknown node \"n7\"`},
		{http.MethodPost, "/api/v1/rebalances", `{"remove": ["n7"]}`, 404, client.CodeUnknownNode, `unknown node \"n7\"`},
		{http.MethodPost, "/api/v1/rebalances", `{"remove": ["n0", "n1"]}`, 400, client.CodeBadRequest, "would leave no nodes"},
		{http.MethodPost, "/api/v1/rebalances", `{"remove": ["n0"], "keep": ["n1"]}`, 400, client.CodeBadRequest, "cannot be combined"},
		{http.MethodPost, "/api/v1/rebalances", `{"buckets": ["none"]}`, 404, client.CodeNotFound, `bucket \"none\": does not exist`},
		{http.MethodPost, "/api/v1/plan", `{"buckets": ["none"]}`, 404, client.CodeNotFound, `bucket \"none\": does not exist`},
		{
			http.MethodPost, "/api/v1/plan", `{"add": [{"name": "n2", "addr": "127.0.0.1:1"}]}`,
			400, client.CodeBadRequest, "planning changes nothing",
		},
		{
			http.MethodPost, "/api/v1/rebalances", `{"keep": ["n0"], "plan": {"version": 1}}`,
			400, client.CodeBadRequest, "cannot be combined",
		},
		{http.MethodGet, "/api/v1/rebalances/current/progress", "", 404, client.CodeNoRebalance, "no rebalance is running"},
		{http.MethodPost, "/api/v1/rebalances/current/stop", "", 404, client.CodeNoRebalance, "no rebalance is running"},
		{http.MethodPost, "/api/v1/rebalances/abc/pause", "", 404, client.CodeNoRebalance, `no rebalance \"abc\"`},
		{
			http.MethodPost, "/api/v1/rebalances/abc/abort-move", `{"bucket": "orders", "vb": 1}`,
			404, client.CodeNoRebalance, `no rebalance \"abc\"`,
		},
		{http.MethodGet, "/api/v1/reports/abc", "", 404, client.CodeNotFound, `no such report: \"abc\"`},
		{http.MethodGet, "/api/v1/buckets/none/map", "", 404, client.CodeNotFound, `bucket \"none\": does not exist`},
		{http.MethodPost, "/api/v1/buckets", `{"name": "orders"}`, 409, client.CodeExists, `bucket \"orders\" exists`},
		{http.MethodPost, "/api/v1/nodes", `{"name": "n2", "addr": "nowhere"}`, 400, client.CodeBadRequest, `"field":"addr"`},
		{http.MethodDelete, "/api/v1/nodes/n1", "", 409, client.CodeNodeInUse, `is in use by bucket \"orders\"`},
		{http.MethodDelete, "/api/v1/nodes/n7", "", 404, client.CodeUnknownNode, `unknown node`},
		{http.MethodPost, "/api/v1/nodes/n7/add-back", "{}", 404, client.CodeUnknownNode, `unknown node`},
		{http.MethodPost, "/api/v1/failover", `{"nodes": ["n0", "n1"]}`, 409, client.CodeNoNodesLeft, "no node would be left"},
		{http.MethodPost, "/api/v1/failover", `{"nodes": ["n7"]}`, 404, client.CodeUnknownNode, "unknown node"},
		{
			http.MethodPost, "/api/v1/failover", `{"nodes": ["n0"], "graceful": true, "allow_unsafe": true}`,
			400, client.CodeBadRequest, "cannot be combined with graceful",
		},
		{http.MethodPut, "/api/v1/throttle", `{"moves_per_node": -1}`, 400, client.CodeBadRequest, `"field":"throttle"`},
		{http.MethodPost, "/api/v1/plan", `{"keep": ["` + strings.Repeat("x", 2<<20) + `"]}`, 404, client.CodeUnknownNode, "unknown node"},
		{http.MethodPost, "/api/v1/nodes", `{"name": "` + strings.Repeat("x", 1<<20) + `"}`, 413, client.CodeTooLarge, "too large"},
	} {
		status, answer := m.send(c.method, c.path, c.body, nil)
		name := c.method + " " + c.path + " " + c.body[:min(len(c.body), 60)]
		assert.Equal(t, c.status, status, name+": "+answer)
		assert.Equal(t, c.code, code(t, answer), name)
		assert.Contains(t, answer, c.text, name)
	}
}

func TestManagerIsReadyOnceBucketsExist(t *testing.T) {
	m := newTestManager(t, "")
	m.ready()
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/readyz", nil, nil))
	m.close()

	m.restart("buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n", fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket}},
		Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure},
	})
	require.NoError(t, m.fault.Wait(t.Context(), 2), "it is tried again")
	problem := &client.Problem{}
	require.ErrorAs(t, m.client.Do(t.Context(), http.MethodGet, "/readyz", nil, nil), &problem)
	assert.Equal(t, client.CodeNotReady, problem.Code)
	m.fault.Remove()
	m.ready()
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/readyz", nil, nil))
}

// restart closes the manager and starts another one with more configuration, after adding a fault
// to the second node.
func (m *testManager) restart(rest string, rule fault.Rule) {
	m.t.Helper()
	m.close()
	var err error
	m.fault, err = m.script.Add(rule)
	require.NoError(m.t, err)
	m.config, err = config.Parse(m.config.Path, []byte(m.text+rest))
	require.NoError(m.t, err)
	m.manager, err = serve.Start(m.t.Context(), m.config, slog.New(slog.DiscardHandler), nil)
	require.NoError(m.t, err)
}

// silent makes a node ignore requests to add a stream.
var silent = fault.Rule{Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPAddStream}}, Do: fault.Drop{}}

// hanging starts a rebalance that does not end by itself: a replica of each vbucket has to be built
// on the second node, which ignores requests for streams.
func (m *testManager) hanging() string {
	m.t.Helper()
	require.NoError(m.t, m.client.Do(m.t.Context(), http.MethodPost, client.Prefix+"/rebalances",
		client.RebalanceRequest{Keep: []string{"n0"}}, &client.Started{}))
	m.idle()
	var err error
	m.fault, err = m.script.Add(silent)
	require.NoError(m.t, err)
	var started client.Started
	require.NoError(m.t, m.client.Do(m.t.Context(), http.MethodPost, client.Prefix+"/rebalances", nil, &started))
	return started.ID
}

func (m *testManager) idle() {
	m.t.Helper()
	require.Eventually(m.t, func() bool {
		var status rebalance.Status
		return assert.NoError(m.t, m.client.Do(m.t.Context(), http.MethodGet, client.Prefix+"/status", nil, &status)) &&
			status.State == rebalance.Idle
	}, within, time.Millisecond)
}

// slow are timeouts that neither end a hanging rebalance nor delay stopping it.
const slow = "buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n" +
	"limits: {grace: 100ms, replication: {add: 1h, grace: 100ms}, move: {stream: 1h}}\n"

func TestAStreamEndsWithTheReport(t *testing.T) {
	testlong.Only(t)
	m := newTestManager(t, slow)
	m.ready()
	id := m.hanging()
	var updates []client.Update
	for update, err := range m.client.Follow(t.Context(), id) {
		require.NoError(t, err)
		updates = append(updates, update)
		if p := update.Progress; p != nil && p.MovesPlanned > 0 && p.State == rebalance.Rebalancing {
			m.fault.Remove()
			var report rebalance.Report
			require.NoError(t, m.client.Do(t.Context(), http.MethodPost, client.Prefix+"/rebalances/"+id+"/stop", nil, &report))
			assert.Equal(t, rebalance.Stopped, report.Outcome)
		}
	}
	last := updates[len(updates)-1]
	require.NotNil(t, last.Report)
	assert.Equal(t, id, last.Report.ID)
	assert.Equal(t, rebalance.Stopped, last.Report.Outcome)
	assert.Equal(t, []string{"stopped on request"}, last.Report.Cause)

	// Later callers can follow it too, by its ID.
	for update, err := range m.client.Follow(t.Context(), id) {
		require.NoError(t, err)
		last = update
	}
	require.NotNil(t, last.Report)
	assert.Equal(t, id, last.Report.ID)
}

// A rebalance belongs to the manager, not to the client that started it.
func TestARebalanceOutlivesItsClient(t *testing.T) {
	m := newTestManager(t, slow)
	m.ready()
	id := m.hanging()
	for range 3 {
		for _, err := range m.client.Follow(t.Context(), id) {
			require.NoError(t, err)
			break
		}
	}
	var status rebalance.Status
	require.NoError(t, m.client.Do(t.Context(), http.MethodGet, client.Prefix+"/status", nil, &status))
	assert.Equal(t, id, status.Run)
}

func TestCloseStopsARebalanceAndSendsItsReportToFollowers(t *testing.T) {
	m := newTestManager(t, slow)
	m.ready()
	id := m.hanging()
	heard := make(chan client.Update, 1)
	following := make(chan struct{})
	go func() {
		defer close(heard)
		var last client.Update
		for update, err := range m.client.Follow(context.Background(), id) {
			if err != nil {
				return
			}
			if last == (client.Update{}) {
				close(following)
			}
			last = update
		}
		heard <- last
	}()
	<-following
	m.close()
	last, reported := <-heard
	require.True(t, reported)
	require.NotNil(t, last.Report)
	assert.Equal(t, rebalance.Stopped, last.Report.Outcome)
}

func TestASecondManagerIsRefused(t *testing.T) {
	m := newTestManager(t, "")
	_, err := serve.Start(t.Context(), m.config, slog.New(slog.DiscardHandler), nil)
	require.ErrorIs(t, err, store.ErrInUse)
	assert.ErrorContains(t, err, filepath.Join(m.dir, "s.db"))
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/healthz", nil, nil), "the first one is where it was")

	// With another store, only the socket is in use.
	other, err := config.Parse(m.config.Path, []byte(strings.Replace(m.text, "s.db", "t.db", 1)))
	require.NoError(t, err)
	_, err = serve.Start(t.Context(), other, slog.New(slog.DiscardHandler), nil)
	var taken *serve.SocketInUseError
	require.ErrorAs(t, err, &taken)
	assert.Equal(t, m.manager.Socket(), taken.Path)
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/healthz", nil, nil), "the first one is where it was")

	// The second manager failed before it opened the cluster, which would have given its store an
	// identity.
	kept, err := store.OpenFile(filepath.Join(m.dir, "t.db"))
	require.NoError(t, err)
	defer func() { assert.NoError(t, kept.Close()) }()
	_, _, err = kept.Get(t.Context(), "identity")
	require.ErrorIs(t, err, store.ErrNotFound)
}

func TestManagerReportsThatItsClusterDied(t *testing.T) {
	m := newTestManager(t, "")
	m.ready()
	tree, err := m.manager.Cluster().Tree(t.Context())
	require.NoError(t, err)
	tree.PID.Exit(actors.Killed)
	select {
	case err := <-m.manager.Failed():
		require.ErrorIs(t, err, actors.Killed)
		require.ErrorContains(t, err, "the manager stopped because its top-level supervisor exited")
	case <-time.After(within):
		require.Fail(t, "it goes on as if nothing had happened")
	}
	problem := &client.Problem{}
	require.ErrorAs(t, m.client.Do(t.Context(), http.MethodGet, "/readyz", nil, nil), &problem)
	assert.Equal(t, client.CodeNotReady, problem.Code)
}

func TestOnlyTheOwnerCanOpenTheSocket(t *testing.T) {
	m := newTestManager(t, "")
	info, err := os.Lstat(m.manager.Socket())
	require.NoError(t, err)
	assert.Equal(t, os.ModeSocket|0o600, info.Mode())
	entries, err := filepath.Glob(filepath.Join(m.dir, ".s*"))
	require.NoError(t, err)
	assert.Empty(t, entries, "nothing else is left behind")
	path := m.manager.Socket()
	m.close()
	assert.NoFileExists(t, path)
}

func TestAStaleSocketIsReplaced(t *testing.T) {
	m := newTestManager(t, "")
	m.close()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "unix", filepath.Join(m.dir, "c.sock"))
	require.NoError(t, err)
	listener.(*net.UnixListener).SetUnlinkOnClose(false)
	require.NoError(t, listener.Close())
	m.restart("", silent)
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/healthz", nil, nil))
}

func TestDeletedSocketIsRecreated(t *testing.T) {
	m := newTestManager(t, "")
	require.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/healthz", nil, nil))
	path := m.manager.Socket()
	require.NoError(t, os.Remove(path))
	require.Eventually(t, func() bool {
		api := client.NewSocketClient(path)
		defer api.Close()
		return api.Do(t.Context(), http.MethodGet, "/healthz", nil, nil) == nil
	}, within, time.Millisecond)
	assert.NoError(t, m.client.Do(t.Context(), http.MethodGet, "/healthz", nil, nil), "connections through the old one go on")
	info, err := os.Lstat(path)
	require.NoError(t, err)
	assert.Equal(t, os.ModeSocket|0o600, info.Mode())
	m.close()
	assert.NoFileExists(t, path)
}

// By the time the manager closes, the path may belong to another process.
func TestAnotherProgramsSocketIsNotRemoved(t *testing.T) {
	m := newTestManager(t, "")
	path, other := m.manager.Socket(), filepath.Join(m.dir, "other")
	require.NoError(t, os.WriteFile(other, nil, 0o600))
	require.NoError(t, os.Rename(other, path)) // in one step, because the manager recreates a deleted path
	m.close()
	assert.FileExists(t, path)
	_, err := serve.Start(t.Context(), m.config, slog.New(slog.DiscardHandler), nil)
	assert.ErrorContains(t, err, "exists and is not a socket")
}

func TestManagerServesClusterMetrics(t *testing.T) {
	m := newTestManager(t, "buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n")
	m.ready()
	status, answer := m.send(http.MethodGet, "/metrics", "", nil)
	assert.Equal(t, http.StatusOK, status)
	assert.Contains(t, answer, `shearpin_replication_link_up{bucket="orders",consumer="n0",producer="n1"} 1`)
	assert.Contains(t, answer, "go_goroutines")
}

// openapi.json describes every path of the control API, except those that
// docs/reference.md names instead.
func TestEveryPathIsDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../../client/openapi.json")
	require.NoError(t, err)
	var api struct {
		Paths map[string]map[string]struct{ Description string }
	}
	require.NoError(t, json.Unmarshal(text, &api))
	var documented []string
	for path, operations := range api.Paths {
		for method, operation := range operations {
			assert.NotEmpty(t, operation.Description, "%s %s", method, path)
			documented = append(documented, strings.ToUpper(method)+" "+path)
		}
	}
	page, err := os.ReadFile("../../../../../docs/reference.md")
	require.NoError(t, err)
	for _, m := range regexp.MustCompile("`((?:GET|POST|PUT|PATCH|DELETE) /[^`]*)` is left out").FindAllStringSubmatch(string(page), -1) {
		documented = append(documented, m[1])
	}
	assert.ElementsMatch(t, serve.Routes(), documented)
}

func TestConcurrentRequestsAreLimited(t *testing.T) {
	m := newTestManager(t, slow)
	m.ready()
	id := m.hanging()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	refused := make(chan error, 1)
	for range serve.MaxRequests + 1 {
		go func() {
			for _, err := range m.client.Follow(ctx, id) {
				if err != nil && ctx.Err() == nil {
					select {
					case refused <- err:
					default:
					}
				}
			}
		}()
	}
	problem := &client.Problem{}
	require.ErrorAs(t, <-refused, &problem)
	assert.Equal(t, client.CodeBusy, problem.Code)
}

func TestTheEventLogCanBeFollowed(t *testing.T) {
	testlong.Only(t)
	m := newTestManager(t, slow)
	m.ready()
	var before []rebalance.LoggedEvent
	for event, err := range m.client.Events(t.Context(), 0, false) {
		require.NoError(t, err)
		before = append(before, event)
	}
	require.NotEmpty(t, before)
	for i, event := range before {
		assert.Equal(t, uint64(i+1), event.Seq)
	}
	id, seen := "", before[len(before)-1].Seq
	for event, err := range m.client.Events(t.Context(), seen-1, true) {
		require.NoError(t, err)
		if id == "" {
			assert.Equal(t, seen, event.Seq, "the one after that which was asked for")
			id = m.hanging()
		}
		if event.Type == "rebalanceStart" && event.Run == id {
			break
		}
	}
	for query, field := range map[string]string{"since=x": "since", "since=-1": "since", "follow=maybe": "follow"} {
		status, answer := m.send(http.MethodGet, "/api/v1/events?"+query, "", nil)
		assert.Equal(t, http.StatusBadRequest, status, query)
		assert.Contains(t, answer, `"field":"`+field+`"`)
	}
}

// Clients that follow the event log are disconnected when the manager closes.
func TestCloseDisconnectsFollowersOfTheEventLog(t *testing.T) {
	m := newTestManager(t, "")
	first, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		var last error
		began := false
		for _, err := range m.client.Events(context.Background(), 0, true) {
			if last = err; !began {
				began = true
				close(first)
			}
		}
		ended <- last
	}()
	require.NoError(t, m.client.Do(t.Context(), http.MethodPost, client.Prefix+"/janitor", nil, nil))
	<-first
	m.close()
	assert.NoError(t, <-ended)
}

func TestARequestThatCloseCutsShortIsNotReportedAsFailed(t *testing.T) {
	m := newTestManager(t, "")
	dropped, err := m.script.Add(fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket}}, Do: fault.Drop{},
	})
	require.NoError(t, err)
	answered := make(chan error, 1)
	go func() {
		_, err := m.client.CreateBucket(t.Context(), client.Bucket{Name: "late", VBuckets: 4})
		answered <- err
	}()
	require.NoError(t, dropped.Wait(t.Context(), 1))
	m.close()
	problem := &client.Problem{}
	require.ErrorAs(t, <-answered, &problem)
	assert.Equal(t, client.CodeClosing, problem.Code, problem.Text)
}
