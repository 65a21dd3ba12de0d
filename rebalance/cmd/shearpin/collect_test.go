package main

import (
	"archive/zip"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/test/support/webtest"
)

// collected runs shearpin collect and returns the files of the archive.
func collected(t *testing.T, args ...string) (files map[string]string, output string) {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "report for you.zip")
	var out, errs bytes.Buffer
	require.Equal(t, exitComplete, run(append([]string{"collect", archive}, args...), streams{out: &out, err: &errs}), errs.String())
	info, err := os.Stat(archive)
	require.NoError(t, err)
	assert.Equal(t, os.FileMode(0o600), info.Mode())
	r, err := zip.OpenReader(archive)
	require.NoError(t, err)
	defer r.Close()
	files = map[string]string{}
	for _, file := range r.File {
		content, err := file.Open()
		require.NoError(t, err)
		text, err := io.ReadAll(content)
		require.NoError(t, err)
		files[file.Name] = string(text)
	}
	assert.Equal(t, exitFailed, run(append([]string{"collect", archive}, args...), streams{out: &out, err: &errs}), "it replaces nothing")
	assert.Contains(t, errs.String(), "exists; choose another name")
	return files, out.String()
}

// A bug report is shared with outsiders. It must have no secret, even one that was typed in the
// wrong place.
func TestABugReportHasNoSecrets(t *testing.T) {
	const (
		password, wrongPassword = `node-pä"ss<word>`, "misplaced-password"
		token, reader           = "0123456789-admin-token", "0123456789-reader-token"
		key, value, comment     = "a-document's-key", "a-document's-value", "a-comment-with-a-pin"
	)
	node, err := kvnode.Start(kvnode.Options{Name: "n0", User: "manager", Password: password})
	require.NoError(t, err)
	defer func() { assert.NoError(t, node.Close()) }()
	other, err := kvnode.Start(kvnode.Options{Name: "n1", User: "manager", Password: password})
	require.NoError(t, err)
	defer func() { assert.NoError(t, other.Close()) }()
	c := &faultyCluster{t: t, dir: shortDir(t)}
	certificate, tlsKey, _ := webtest.Certify(t, c.dir)
	quoted, err := json.Marshal(password)
	require.NoError(t, err)
	file := filepath.Join(c.dir, "cluster.yaml")
	for name, text := range map[string]string{
		"admin": token, "reader": reader, "cluster.yaml": fmt.Sprintf(`# %s
nodes: [{name: n0, addr: %q}, {name: n1, addr: %q}]
credentials: {user: manager, password: %s}
store: s.db
janitor_interval: 1h
buckets: [{name: orders, vbuckets: 4, replicas: 1}]
control:
  socket: c.sock
  listen: "127.0.0.1:0"
  token_file: admin
  tokens: [{name: grafana, role: read, file: reader}]
  tls: {certificate: %q, key: %q}
`, comment, node.Addr(), other.Addr(), quoted, certificate, tlsKey),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(c.dir, name), []byte(text), 0o600))
	}
	c.start()
	c.awaitReady()

	endpoint := kv.Endpoint{Node: "n0", Addr: node.Addr(), Credentials: kv.Credentials{User: "manager", Password: password}}
	api, err := kv.Connect(t.Context(), endpoint, "orders")
	require.NoError(t, err)
	defer func() { assert.NoError(t, api.Close()) }()
	states, err := api.VBucketStates(t.Context())
	require.NoError(t, err)
	for vb, info := range states {
		if info.State == mcbp.VBucketActive {
			_, err = api.Set(t.Context(), vb, key, []byte(value), 0, 0, 0)
			require.NoError(t, err)
		}
	}

	asking := client.NewSocketClient(c.manager.Socket())
	defer asking.Close()
	asking = asking.WithReason("the password is " + password + ", the token " + token)
	require.NoError(t, asking.Do(t.Context(), http.MethodDelete, client.Prefix+"/retry", nil, nil))
	require.Error(t, asking.Do(t.Context(), http.MethodPost, client.Prefix+"/nodes", map[string]string{"password": wrongPassword}, nil))

	plainLogin := base64.StdEncoding.EncodeToString([]byte("\x00manager\x00" + password))
	secrets := []string{password, wrongPassword, token, reader, key, value, comment, strings.Trim(string(quoted), `"`), plainLogin}
	pem, err := os.ReadFile(tlsKey)
	require.NoError(t, err)
	secrets = append(secrets, strings.Split(string(pem), "\n")[1])
	poll := func(files map[string]string) {
		t.Helper()
		for name, text := range files {
			for _, secret := range secrets {
				assert.NotContains(t, text, secret, name)
			}
		}
	}

	files, output := collected(t, "--config", file)
	poll(files)
	poll(map[string]string{"output": output})
	assert.Equal(t, []string{
		"command/configuration.yaml", "command/version.txt", "manager/configuration.yaml",
		"manager/engine-logs.txt", "manager/events.jsonl", "manager/goroutines.txt",
		"manager/log.jsonl", "manager/maps.jsonl", "manager/metrics.txt",
		"manager/node-stats.jsonl", "manager/nodes.json", "manager/replications.txt",
		"manager/reports.json", "manager/retry.json", "manager/status.json",
		"manager/throttle.json", "manager/tree.json", "manager/version.txt", "summary.txt",
	}, slices.Sorted(maps.Keys(files)))
	assert.Contains(t, files["manager/configuration.yaml"], "password: (hidden)")
	assert.Contains(t, files["manager/configuration.yaml"], "janitor_interval: 1h0m0s")
	assert.Contains(t, files["manager/log.jsonl"], `"reason":"the password is (hidden), the token (hidden)"`)
	assert.Contains(t, files["manager/goroutines.txt"], "goroutine ")
	_, err = config.Parse("again", []byte(files["manager/configuration.yaml"]))
	assert.NoError(t, err, "it is still a configuration")

	assert.Contains(t, files["manager/engine-logs.txt"], "==> n1 <==\nno log: the node has no agent")
	assert.NotContains(t, output, "engine-logs")
	assert.Contains(t, files["manager/maps.jsonl"], `{"bucket":"orders","map":[["n`)
	assert.Contains(t, files["manager/node-stats.jsonl"], `"node":"n1","bucket":"orders","group":"vbucket-details","stats":{`)
	assert.Contains(t, files["manager/replications.txt"], `"orders" n0→n1/0 up, 2 streams`)
	assert.Contains(t, files["manager/replications.txt"], `from consumer: DCP_STREAM_REQ request`)

	c.stop()
	require.NoError(t, other.Close())
	files, output = collected(t, "--config", file)
	poll(files)
	assert.Contains(t, output, "missing: manager: no manager answers at ")
	assert.Contains(t, output, "missing: node-stats.jsonl: node n1: ")
	assert.Equal(t, []string{"command/configuration.yaml", "command/version.txt", "node-stats.jsonl", "store.jsonl", "summary.txt"},
		slices.Sorted(maps.Keys(files)))
	assert.Contains(t, files["node-stats.jsonl"], `"node":"n0","bucket":"orders","group":"vbucket-details","stats":{`)
	assert.Contains(t, files["store.jsonl"], `"key":"cluster"`)

	require.NoError(t, os.WriteFile(file, []byte("credentials: {user: u, password: ["+password+"]}\n"), 0o600))
	files, output = collected(t, "--config", file)
	poll(files)
	assert.Contains(t, output, "missing: command/configuration.yaml: ")
}
