package main

import (
	"crypto/tls"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/test/support/etcdtest"
	"github.com/shearpin/shearpin/test/support/webtest"
)

// The manager on this machine is down, and another one leads. It has the same certificate and the
// same token.
func TestCommandsFindLeaderOnAnotherMachine(t *testing.T) {
	dir := t.TempDir()
	certificate, key, _ := webtest.Certify(t, dir)
	pair, err := tls.LoadX509KeyPair(certificate, key)
	require.NoError(t, err)
	leader := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "Bearer 0123456789abcdef", r.Header.Get("Authorization"))
		web.Answer(w, http.StatusOK, map[string]int{"moves_per_node": 7})
	}))
	leader.TLS = &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}}
	leader.StartTLS()
	t.Cleanup(leader.Close)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte("0123456789abcdef\n"), 0o600))
	file := filepath.Join(dir, "c.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `managers: [%q]
control: {socket: c.sock, listen: "127.0.0.1:1", token_file: token, tls: {certificate: cert.pem, key: key.pem}}
`, leader.URL), 0o600))
	throttle := start("", "throttle", "--config", file)
	assert.Equal(t, exitComplete, throttle.wait(t), throttle.err.String())
	assert.Contains(t, throttle.out.String(), "7")
}

// During an outage of etcd there is no leader, and the log of a standby says why.
func TestABugReportNeedsNoLeader(t *testing.T) {
	member, err := etcdtest.Start()
	require.NoError(t, err)
	member.Close()
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	defer func() { assert.NoError(t, node.Close()) }()
	c := &faultyCluster{t: t, dir: shortDir(t)}
	file := filepath.Join(c.dir, "cluster.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `nodes: [{name: n0, addr: %q, agent: "unix:/none"}]
etcd: {endpoints: [%q], prefix: /shearpin/test}
control: {socket: c.sock}
`, node.Addr(), member.URL()), 0o600))
	c.start()
	_, err = c.manager.Reload(t.Context()) // which is logged
	require.NoError(t, err)
	files, output := collected(t, "--config", file)
	assert.Contains(t, output, "missing: manager: this manager ")
	assert.Equal(t, []string{
		"command/configuration.yaml", "command/version.txt", "manager/configuration.yaml", "manager/goroutines.txt", "manager/log.jsonl",
		"manager/metrics.txt", "manager/version.txt", "summary.txt",
	}, slices.Sorted(maps.Keys(files)))
}
