//go:build unix

package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

// On a loopback port any local user can command the agent, which has the engine's password. On a
// socket only its owner can, and a manager that runs as the same user needs no other credentials.
func TestAgentSocketIsAccessibleOnlyToItsOwner(t *testing.T) {
	node, err := kvnode.Start(kvnode.Options{Name: "n1"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	dir := t.TempDir()
	file, up, endpoint := filepath.Join(dir, "a.yaml"), filepath.Join(dir, "up"), filepath.Join(dir, "a.sock")
	launch := func(listen string) *runningCommand {
		require.NoError(t, os.WriteFile(file, []byte("node: n1\nengine: "+node.Addr()+"\nlisten: "+listen+"\nstate: a.state\n"), 0o600))
		agent := start("", "agent", "--config", file, "--ready", up)
		require.Eventually(t, func() bool { _, err := os.Stat(up); return err == nil }, within, time.Millisecond)
		return agent
	}
	end := func(agent *runningCommand) {
		agent.signals <- os.Interrupt
		assert.Equal(t, exitComplete, agent.wait(t), agent.err.String())
	}
	agent := launch("unix:" + endpoint)
	info, err := os.Stat(endpoint)
	require.NoError(t, err)
	assert.Equal(t, os.ModeSocket|0o600, info.Mode(), "others are refused by the system")
	assert.Contains(t, agent.out.String(), `"addr":"unix:`+endpoint+`"`)

	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: store.NewMemory(), Nodes: []rebalance.Node{{Name: "n1", Addr: node.Addr(), Agent: "unix:" + endpoint}},
		Management: rebalance.Management{Disabled: true},
	})
	require.NoError(t, err)
	require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}))
	require.NoError(t, cluster.Close(t.Context()))
	end(agent)
	assert.NoFileExists(t, endpoint)
	assert.NotContains(t, agent.err.String(), "agent_open_to_all_users")

	require.NoError(t, os.Remove(up))
	agent = launch("127.0.0.1:0") // still works
	end(agent)
	assert.Contains(t, agent.err.String(), "agent_open_to_all_users")
}

// An agent whose node and managers are down can be monitored, and reads its configuration again.
func TestAnAgentRunsWithoutAManager(t *testing.T) {
	dir := t.TempDir()
	file, up := filepath.Join(dir, "a.yaml"), filepath.Join(dir, "up")
	const text = "node: n1\nengine: 127.0.0.1:1\nlisten: 127.0.0.1:0\nstate: a.state\nmonitoring: {listen: \"127.0.0.1:0\"}\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	agent := start("configuration_refused", "agent", "--config", file, "--ready", up)
	require.Eventually(t, func() bool { _, err := os.Stat(up); return err == nil }, within, time.Millisecond)
	line, err := os.ReadFile(up)
	require.NoError(t, err)
	var startup agentStartup
	require.NoError(t, json.Unmarshal(line, &startup))
	assert.Equal(t, "n1", startup.Node)

	get := func(path string) string {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+startup.Monitoring+path, nil)
		require.NoError(t, err)
		answer, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return string(body)
	}
	assert.Contains(t, get("/healthz"), `{"status":"ok","node":"n1","silence_ns":`)
	assert.Contains(t, get("/metrics"), "\nshearpin_agent_manager_silence_seconds ")

	require.NoError(t, os.WriteFile(file, []byte(text+"seed: 1\n"), 0o600))
	require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
	agent.reached(t)
	agent.signals <- os.Interrupt
	assert.Equal(t, exitComplete, agent.wait(t))
	assert.Contains(t, agent.err.String(), "a.yaml:6:1: seed: unknown key")
}

func TestAnAgentsMetricsNeedTheTokenAndTLS(t *testing.T) {
	dir := t.TempDir()
	_, err := transport.Issue(dir, transport.Pairs{Servers: map[string][]string{"host": {"db0.example.com"}}, Valid: time.Hour})
	require.NoError(t, err)
	const token = "a-token-of-sufficient-length"
	file, up := filepath.Join(dir, "a.yaml"), filepath.Join(dir, "up")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "read.token"), []byte(token+"\n"), 0o600))
	require.NoError(t, os.WriteFile(file, []byte(`{node: n1, engine: "127.0.0.1:1", listen: "127.0.0.1:0", state: a.state,
  monitoring: {listen: "127.0.0.1:0", token_file: read.token, tls: {certificate: host.pem, key: host.key}}}`), 0o600))
	agent := start("", "agent", "--config", file, "--ready", up)
	require.Eventually(t, func() bool { _, err := os.Stat(up); return err == nil }, within, time.Millisecond)
	line, err := os.ReadFile(up)
	require.NoError(t, err)
	var startup agentStartup
	require.NoError(t, json.Unmarshal(line, &startup))

	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	require.NoError(t, err)
	trust := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "db0.example.com"}
	require.True(t, trust.RootCAs.AppendCertsFromPEM(ca))
	prometheus := &http.Client{Transport: &http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}}
	status := func(scheme, path, token string) int {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, scheme+"://"+startup.Monitoring+path, nil)
		require.NoError(t, err)
		request.Host = "db0.example.com:8093"
		request.Header.Set("Authorization", "Bearer "+token)
		answer, err := prometheus.Do(request)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		return answer.StatusCode
	}
	assert.Equal(t, http.StatusOK, status("https", "/metrics", token))
	assert.Equal(t, http.StatusUnauthorized, status("https", "/metrics", token+"x"))
	assert.Equal(t, http.StatusUnauthorized, status("https", "/metrics", ""))
	assert.Equal(t, http.StatusBadRequest, status("http", "/metrics", token))
	assert.Equal(t, http.StatusOK, status("https", "/healthz", ""), "probes need no token")
	agent.signals <- os.Interrupt
	assert.Equal(t, exitComplete, agent.wait(t), agent.err.String())
}

// Managers share this code.
func TestAStalledLogStopsNoService(t *testing.T) {
	long.Only(t)
	t.Parallel()
	dir := t.TempDir()
	file, up := filepath.Join(dir, "a.yaml"), filepath.Join(dir, "up")
	require.NoError(t, os.WriteFile(file, []byte("node: n1\nengine: 127.0.0.1:1\nlisten: 127.0.0.1:0\nstate: a.state\n"), 0o600))
	unread, log := io.Pipe()
	defer unread.Close()
	s, exit := streams{out: log, err: log, signals: make(chan os.Signal, 1)}, make(chan int, 1)
	go func() { exit <- run([]string{"agent", "--config", file, "--ready", up}, s) }()
	require.Eventually(t, func() bool { return !isMissing(up) }, within, time.Millisecond)
	s.signals <- os.Interrupt
	require.Eventually(t, func() bool { return len(exit) > 0 }, within, time.Millisecond)
	assert.Equal(t, exitComplete, <-exit)
}
