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

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	testlong "github.com/shearpin/shearpin/test/long"
)

func TestConfigurationReload(t *testing.T) {
	testlong.Only(t)
	m := newTestManager(t, "buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n")
	m.ready()
	m.close()
	level := new(slog.LevelVar)
	var err error
	m.manager, err = serve.Start(t.Context(), m.config, slog.New(slog.DiscardHandler), level)
	require.NoError(t, err)
	status := func() (c client.Configuration, cluster rebalance.Status) {
		var status client.Status
		require.NoError(t, m.client.Do(t.Context(), http.MethodGet, client.Prefix+"/status", nil, &status))
		return status.Configuration, status.Status
	}
	save := func(text string) { require.NoError(t, os.WriteFile(m.config.Path, []byte(text), 0o600)) }
	configuration, _ := status()
	assert.Equal(t, client.Configuration{File: m.config.Path, Read: configuration.Read}, configuration)

	// An invalid file changes nothing.
	save(m.text + "log: {level: debug}\nverify: all\n")
	_, err = m.manager.Reload(t.Context())
	problem := &client.Problem{}
	require.ErrorAs(t, err, &problem)
	assert.Equal(t, client.CodeBadConfig, problem.Code)
	assert.Equal(t, slog.LevelInfo, level.Level())
	configuration, _ = status()
	require.Len(t, configuration.Errors, 1)
	assert.Contains(t, configuration.Errors[0], `verify: "all" must be seqnos or data`)

	// Reloadable keys take effect; the others are listed until the restart.
	const newToken = "fedcba9876543210"
	require.NoError(t, os.WriteFile(filepath.Join(m.dir, "new"), []byte(newToken), 0o600))
	save(strings.Replace(m.text, "token_file: token", "token_file: new", 1) + `log: {level: debug}
throttle: {moves_per_node: 2}
seed: 7
buckets: [{name: orders, vbuckets: 8, replicas: 2, quota: 1GiB}, {name: invoices, vbuckets: 4}]
`)
	var done client.Reloaded
	require.NoError(t, m.client.Do(t.Context(), http.MethodPost, client.Prefix+"/reload", nil, &done))
	assert.Equal(t, client.Reloaded{
		Changed: []string{"buckets", "throttle.moves_per_node", "control.token_file", "log.level"}, Restart: []string{"seed"},
	}, done)
	assert.Equal(t, slog.LevelDebug, level.Level())
	assert.Equal(t, 2, m.manager.Cluster().Throttle().MovesPerNode)
	code, _ := m.send(http.MethodGet, "/api/v1/status", "", nil)
	assert.Equal(t, http.StatusUnauthorized, code, "the old token")
	require.Eventually(t, func() bool { _, cluster := status(); return len(cluster.Buckets) == 2 }, within, time.Millisecond)

	// Changes made by commands stay, and are listed as differences with advice.
	save(strings.Replace(m.text, "store:", "  - {name: n6, addr: \"127.0.0.1:1\"}\nstore:", 1) +
		"buckets: [{name: orders, vbuckets: 8, replicas: 2, quota: 1GiB}]\n")
	_, err = m.manager.Reload(t.Context())
	require.NoError(t, err)
	_, cluster := status()
	require.Len(t, cluster.Members, 3)
	m.ready()
	require.NoError(t, m.manager.Cluster().RemoveNode(t.Context(), "n6"))
	require.NoError(t, m.manager.Cluster().AddNode(t.Context(), rebalance.Node{Name: "n7", Addr: "127.0.0.1:2"}))
	_, err = m.manager.Reload(t.Context())
	require.NoError(t, err)
	configuration, _ = status()
	var texts []string
	for _, d := range configuration.Differences {
		texts = append(texts, fmt.Sprintf("%d %s: %s", d.Line, d.Field, d.Text))
	}
	assert.Equal(t, []string{
		"4 nodes[2]: n6 is in the configuration, but not a member: remove it there, or run shearpin nodes add n6=127.0.0.1:1",
		"2 nodes: n7 is a member, but not in the configuration: add it there",
		"8 buckets[0].vbuckets: orders has vbuckets 4, which cannot be changed, but 8 in the configuration: change it there",
		"8 buckets[0].replicas: orders has replicas 1, but 2 in the configuration: " +
			"change it there, or run shearpin buckets edit orders --replicas 2",
		"8 buckets[0].quota: orders has quota 256MiB, but 1GiB in the configuration: " +
			"change it there, or run shearpin buckets edit orders --quota 1GiB",
	}, texts)
}

// At the start, a bucket of another manager is fatal. A running manager must keep
// serving its other buckets.
func TestReloadingABucketOfAnotherManagerIsNotFatal(t *testing.T) {
	m := newTestManager(t, "buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n")
	m.ready()
	m.close()
	require.NoError(t, os.Remove(filepath.Join(m.dir, "s.db")))
	config, err := config.Parse(m.config.Path, []byte(m.text))
	require.NoError(t, err)
	refused := make(chan struct{}, 100)
	m.manager, err = serve.Start(t.Context(), config, slog.New(logWatcher{slog.DiscardHandler, "bucket_not_created", refused}), nil)
	require.NoError(t, err)
	m.ready()
	require.NoError(t, os.WriteFile(config.Path, []byte(m.text+"buckets: [{name: orders, vbuckets: 4, replicas: 1}]\n"), 0o600))
	_, err = m.manager.Reload(t.Context())
	require.NoError(t, err)
	select {
	case <-refused:
	case err := <-m.manager.Failed():
		require.NoError(t, err)
	case <-time.After(within):
		require.Fail(t, "nobody says that the bucket is another manager's")
	}
}

// logWatcher signals seen when a message appears in the log.
type logWatcher struct {
	slog.Handler
	message string
	seen    chan<- struct{}
}

func (w logWatcher) Enabled(context.Context, slog.Level) bool { return true }
func (w logWatcher) WithAttrs([]slog.Attr) slog.Handler       { return w }
func (w logWatcher) WithGroup(string) slog.Handler            { return w }
func (w logWatcher) Handle(_ context.Context, r slog.Record) error {
	if r.Message == w.message {
		w.seen <- struct{}{}
	}
	return nil
}

func TestAReloadOnlyAppliesTheKeysThatHaveChanged(t *testing.T) {
	m, ctx := newTestManager(t, "throttle: {moves_per_node: 8}\n"), t.Context()
	_, err := m.client.SetThrottle(ctx, rebalance.Throttle{MovesPerNode: 2})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(m.config.Path, []byte(m.text+"throttle: {moves_per_node: 8, bytes_per_second: 8MiB/s}\n"), 0o600))
	done, err := m.client.Reload(ctx)
	require.NoError(t, err)
	assert.Equal(t, client.Reloaded{Changed: []string{"throttle.bytes_per_second"}, Overridden: []string{"throttle.moves_per_node"}}, done)
	assert.Equal(t, rebalance.Throttle{MovesPerNode: 2, BytesPerSecond: 8 << 20}, m.manager.Cluster().Throttle())
}
