package config_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/etcdtest"
	"github.com/shearpin/shearpin/test/support/webtest"
)

const examples = "../../../../../docs/examples"

// small has only the required keys, on lines 1 to 5.
const small = `nodes:
  - name: n0
    addr: 127.0.0.1:11210
store: s.db
control: {socket: c.sock}
`

func TestExampleForCouchbaseNodes(t *testing.T) {
	c, err := config.Load(filepath.Join(examples, "couchbase.yaml"))
	require.NoError(t, err)
	assert.Len(t, c.Nodes, 4)
	assert.Equal(t, config.Node{Name: "kv3.example.com", Addr: "kv3.example.com:11207", Group: "rack-b"}, c.Nodes[2])
	assert.Equal(t, &config.TLS{CA: "tls/ca.pem", Certificate: "tls/manager.pem", Key: "tls/manager.key"}, c.TLS)
	assert.Equal(t, []rebalance.BucketConfig{{
		Name: "orders", VBuckets: 1024, Replicas: 1, QuotaBytes: 2 << 30, Directory: "/opt/couchbase/var/lib/couchbase/data/orders",
	}}, c.BucketConfigs())
	assert.Equal(t, "/var/lib/shearpin/store.db", c.Resolve(c.Store))

	_, err = c.Cluster(slog.New(slog.DiscardHandler))
	require.ErrorIs(t, err, os.ErrNotExist, "the password is read when it is needed")
	assert.ErrorContains(t, err, "couchbase.yaml: credentials: open "+filepath.Join(examples, "secrets/password"))
}

func TestEveryKeyReachesTheClusterConfig(t *testing.T) {
	t.Setenv("SHEARPIN_TEST_LOGIN", "battery-staple")
	c, err := config.Parse("c.yaml", []byte(small+`
credentials: {user: admin, password_env: SHEARPIN_TEST_LOGIN}
mechanisms: [PLAIN]
allow_plain_auth: true
connections: 2
janitor_interval: 7s
seed: 9
verify: seqnos
retry: {enabled: true, after: 10s, max_attempts: 3}
throttle: {moves_per_node: 5, bytes_per_second: 3MiB}
limits:
  moves_per_node: 3
  backfills_per_node: 2
  grace: 1s
  prepare: 2s
  query: 3s
  apply: 4s
  ready: 5s
  stop: 6s
  stuck: 7s
  move: {backfill: 1m, persistence: 2m, takeover: 3m, state: 4m, stream: 5m}
  replication: {add: 11s, add_after_rollback: 12s, close: 13s, takeover: 14s, connect: 15s, join: 16s, stall: 17s, grace: 18s}
log: {level: warn, format: text}
`))
	require.NoError(t, err)
	got, err := c.Cluster(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, "admin", got.Credentials.User)
	assert.Equal(t, "battery-staple", got.Credentials.Password)
	assert.Equal(t, []kv.Mechanism{kv.Plain}, got.Mechanisms)
	assert.True(t, got.AllowPlainAuth)
	assert.Equal(t, 2, got.Connections)
	assert.Equal(t, 7*time.Second, got.JanitorInterval)
	assert.Equal(t, uint64(9), got.Seed)
	assert.Equal(t, rebalance.VerifySeqnos, got.Verify)
	assert.Equal(t, rebalance.Throttle{MovesPerNode: 5, BytesPerSecond: 3 << 20}, got.Throttle)
	assert.Equal(t, rebalance.RetryConfig{Enabled: true, After: 10 * time.Second, MaxAttempts: 3}, got.Retry)
	assert.Equal(t, 3, got.Limits.Schedule.MovesPerNode)
	assert.Equal(t, 2, got.Limits.Schedule.BackfillsPerNode)
	for i, d := range []time.Duration{
		got.Limits.Grace, got.Limits.Prepare, got.Limits.Query, got.Limits.Apply, got.Limits.Ready, got.Limits.Stop, got.Limits.Stuck,
	} {
		assert.Equal(t, time.Duration(i+1)*time.Second, d)
	}
	m := got.Limits.Move
	for i, d := range []time.Duration{m.Backfill, m.Persistence, m.Takeover, m.State, m.Stream} {
		assert.Equal(t, time.Duration(i+1)*time.Minute, d)
	}
	r := got.Limits.Replication
	for i, d := range []time.Duration{r.Add, r.AddAfterRollback, r.Close, r.Takeover, r.Connect, r.Join, r.Stall, r.Grace} {
		assert.Equal(t, time.Duration(i+11)*time.Second, d)
	}
	assert.Equal(t, slog.LevelWarn, c.Log.Level.Slog())
}

// several is small with another key instead of the store, and perhaps an agent.
func several(key, value, agent string) string {
	if agent != "" {
		agent = fmt.Sprintf("    agent: %q\n", agent)
	}
	return strings.Replace(small, "store: s.db", agent+key+": "+value, 1)
}

// edited is small with one text replaced.
func edited(old, new string) string { return strings.Replace(small, old, new, 1) }

func TestValidationErrorsHaveLineColumnAndField(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{
			"unknown key", "nodes:\n  - name: a\n    host: x\n",
			"c.yaml:3:5: nodes[0].host: unknown key; valid keys are name, addr, group, weight, agent, external, system_port, disk",
		},
		{"unknown key at the top", small + "bucket: []\n", "c.yaml:6:1: bucket: unknown key; valid keys are nodes, "},
		{"duplicate key", "store: a\nstore: b\n", `c.yaml:2:1: is not YAML: mapping key "store" already defined at [1:1]`},
		{
			"duplicate node", edited("store:", "  - {name: n0, addr: \"127.0.0.1:1\"}\nstore:"),
			`c.yaml:4:12: nodes[1].name: "n0" is also the name of nodes[0]`,
		},
		{
			"system port of another node", edited("store:", "  - {name: n1, addr: \"127.0.0.1:1\", system_port: 11210}\nstore:"),
			`c.yaml:4:50: nodes[1].system_port: "127.0.0.1:11210" is also the address of nodes[0]`,
		},
		{
			"system port too high", edited("store:", "  - {name: n1, addr: \"127.0.0.1:1\", system_port: 65536}\nstore:"),
			`c.yaml:4:50: nodes[1].system_port: 65536 must be 0 to 65535`,
		},
		{
			"duplicate address", edited("store:", "  - {name: n1, addr: \"127.0.0.1:11210\"}\nstore:"),
			`c.yaml:4:22: nodes[1].addr: "127.0.0.1:11210" is also the address of nodes[0]`,
		},
		{"address without a port", edited(":11210", ""), `c.yaml:3:11: nodes[0].addr: "127.0.0.1" must be host:port`},
		{"address without a host", edited("127.0.0.1:11210", "\":11210\""), `c.yaml:3:11: nodes[0].addr: ":11210" must be host:port`},
		{"port by name", edited(":11210", ":kv"), `c.yaml:3:11: nodes[0].addr: "127.0.0.1:kv": the port must be a number from 1 to 65535`},
		{"no address", edited("    addr: 127.0.0.1:11210\n", ""), `c.yaml:2:5: nodes[0].addr: is missing`},
		{"no name", edited("name: n0", "group: g"), `c.yaml:2:5: nodes[0].name: is missing`},
		{"number for a name", edited("name: n0",
			"name: 7"), `c.yaml:2:11: nodes[0].name: must be text; put numbers and words like true in quotes`},
		{"no nodes", "store: s\ncontrol: {socket: c}\n", `c.yaml:1:1: nodes: must have at least one node`},
		{"nodes that are no list", "nodes: {name: a}\n", `c.yaml:1:9: nodes: must be a list`},
		{
			"node that is no mapping", "nodes: [a]\n",
			`c.yaml:1:9: nodes[0]: must have keys: name, addr, group, weight, agent, external, system_port, disk`,
		},
		{"key without a value", "nodes:\nstore: s\n", `nodes: has no value`},
		{"no store", edited("store: s.db\n", ""), `c.yaml:1:1: store: is missing: the file for maps and epochs`},
		{
			"etcd and a file", small + "etcd: {endpoints: [\"https://e:2379\"], prefix: /a}\n",
			`c.yaml:4:8: store: cannot be combined with etcd`,
		},
		{
			"etcd without agents", several("etcd", `{endpoints: ["https://e:2379"], prefix: /a}`, ""),
			`c.yaml:2:5: nodes[0].agent: is missing: with etcd every node needs an agent`,
		},
		{"etcd nowhere", several("etcd", `{prefix: /a}`, "a:1"), `etcd.endpoints: is missing`},
		{"etcd without a port", several("etcd", `{endpoints: ["https://e"], prefix: /a}`,
			"a:1"), `etcd.endpoints[0]: "https://e" must be https://HOST:PORT`},
		{"etcd at a path", several("etcd", `{endpoints: ["https://e:1/v3"], prefix: /a}`,
			"a:1"), `etcd.endpoints[0]: "https://e:1/v3" must be`},
		{"etcd without a prefix", several("etcd", `{endpoints: ["https://e:1"]}`,
			"a:1"), `etcd.prefix: "" must begin with / and not end with it`},
		{"etcd's certificate without a key", several("etcd",
			`{endpoints: ["https://e:1"], prefix: /a, certificate: c}`, "a:1"), `etcd: needs both certificate and key`},
		{"etcd's user without a password", several("etcd", `{endpoints: ["https://e:1"], prefix: /a, user: u}`,
			"a:1"), `etcd: needs both user and password_file`},
		{
			"etcd's password in plain", several("etcd", `{endpoints: ["http://e:1"], prefix: /a, user: u, password_file: p}`, "a:1"),
			`etcd.endpoints[0]: "http://e:1" sends the password unencrypted`,
		},
		{"managers without a token", small + "managers: [\"https://m1:1\"]\n", `c.yaml:6:11: managers: needs control.listen with a token`},
		{
			"managers in plain", edited("c.sock", "c.sock, listen: \"127.0.0.1:1\", token_file: f") + "managers: [\"http://m1:1\"]\n",
			`managers[0]: "http://m1:1" sends the token unencrypted`,
		},
		{
			"bad duration", small + "janitor_interval: 5\n",
			`c.yaml:6:19: janitor_interval: must be a duration such as 500ms, 5s or 2m30s, and more than 0`,
		},
		{"negative duration", small + "limits:\n  move:\n    backfill: -2m\n", `c.yaml:8:15: limits.move.backfill: must be a duration`},
		{"bad number", small + "connections: many\n", `c.yaml:6:14: connections: must be a whole number`},
		{"fraction", small + "connections: 1.5\n", `c.yaml:6:14: connections: must be a whole number`},
		{"number that is too large", small + "connections: 65\n", `c.yaml:6:14: connections: 65 must be 1 to 64`},
		{"negative seed", small + "seed: -1\n", `c.yaml:6:7: seed: must be a whole number, 0 or more`},
		{"negative limit", small + "limits: {moves_per_node: -1}\n", `c.yaml:6:26: limits.moves_per_node: -1 must be 1 or more`},
		{"throttle that stops all", small + "throttle: {moves_per_node: 0}\n", `c.yaml:6:28: throttle.moves_per_node: 0 must be 1 or more`},
		{"word for a switch", small + "allow_plain_auth: yes\n", `c.yaml:6:19: allow_plain_auth: must be true or false`},
		{
			"unknown mechanism", small + "mechanisms: [PLAIN, SCRAM-SHA-512]\n",
			`c.yaml:6:21: mechanisms[1]: "SCRAM-SHA-512" must be one of [SCRAM-SHA512`,
		},
		{
			"password in plain", small + "credentials: {user: m, password_env: P}\nmechanisms: [PLAIN]\n",
			`c.yaml:7:13: mechanisms: PLAIN sends the password unencrypted: use tls, or set allow_plain_auth: true`,
		},
		{"mechanism twice", small + "mechanisms: [PLAIN, PLAIN]\n", `c.yaml:6:21: mechanisms[1]: "PLAIN" is listed twice`},
		{"bad size", small + "buckets: [{name: b, quota: 1GBit}]\n", `c.yaml:6:28: buckets[0].quota: must be a number of bytes such as`},
		{
			"size that overflows", small + "buckets: [{name: b, quota: 9999999999GiB}]\n",
			`buckets[0].quota: must be a number of bytes such as`,
		},
		{
			"too many vbuckets", small + "buckets: [{name: b, vbuckets: 65537}]\n",
			`c.yaml:6:31: buckets[0].vbuckets: 65537 must be 1 to 65535`,
		},
		{"no vbuckets", small + "buckets: [{name: b, vbuckets: 0}]\n", `buckets[0].vbuckets: 0 must be 1 to 65535`},
		{"too many replicas", small + "buckets: [{name: b, replicas: 4}]\n", `buckets[0].replicas: 4 must be 0 to 3`},
		{"bucket twice", small + "buckets: [{name: b}, {name: b}]\n", `c.yaml:6:29: buckets[1].name: "b" is also the name of buckets[0]`},
		{"bucket without a name", small + "buckets: [{replicas: 1}]\n", `buckets[0].name: is missing`},
		{"certificate without a key", small + "tls: {certificate: c.pem}\n", `c.yaml:6:7: tls: needs both certificate and key, or neither`},
		{"no user", small + "credentials: {password_env: X}\n", `credentials.user: is missing`},
		{
			"no password", small + "credentials: {user: u}\n",
			`c.yaml:6:15: credentials: must have exactly one of password_file, password_env and password, has 0`,
		},
		{"two passwords", small + "credentials: {user: u, password_env: X, password_file: f}\n", `has 2`},
		{"no control", edited("control: {socket: c.sock}\n", ""), `control: is missing: it needs a socket, or an address to listen on`},
		{"socket with too long a path", edited("c.sock", strings.Repeat("é", 60)), `bytes; the path of a unix socket can have at most 10`},
		{"token without an address", edited("c.sock", "c.sock, token_file: f"), `c.yaml:5:39: control.token_file: needs listen`},
		{
			"address without a token", edited("socket: c.sock", "listen: \"127.0.0.1:1\""),
			`control.token_file: is missing: without a token, anyone who can reach the address controls the manager`,
		},
		{
			"address that others reach", edited("socket: c.sock", "listen: \"0.0.0.0:1\", token_file: f"),
			`c.yaml:5:19: control.listen: "0.0.0.0:1": other machines could reach it; set control.tls, or anywhere: true`,
		},
		{"control address without a port", edited("socket: c.sock",
			"listen: localhost, token_file: f"), `control.listen: "localhost" must be host:port`},
		{"weight that is no weight", edited("name: n0", "weight: 0\n    name: n0"), `c.yaml:2:13: nodes[0].weight: 0 must be 1 to 1048576`},
		{
			"frozen timeout too short", small + "limits: {frozen: 500ms}\n",
			`c.yaml:6:18: limits.frozen: 500ms must be at least 1s with these nodes`,
		},
		{
			"frozen timeout too short for agents", edited("name: n0", "name: n0\n    agent: \"a:1\"") + "limits: {frozen: 2s}\n",
			`limits.frozen: 2s must be at least 3s with these nodes`,
		},
		{"retry too soon", small + "retry: {after: 1s}\n", `c.yaml:6:16: retry.after: 1s must be 5s to 1h`},
		{"no retries", small + "retry: {max_attempts: 0}\n", `c.yaml:6:23: retry.max_attempts: 0 must be 1 to 3`},
		{"unknown verification", small + "verify: all\n", `c.yaml:6:9: verify: "all" must be seqnos or data`},
		{"log level", small + "log: {level: loud}\n", `c.yaml:6:14: log.level: must be debug, info, warn or error`},
		{"log format", small + "log: {format: xml}\n", `c.yaml:6:15: log.format: "xml" must be text or json`},
		{"alias", small + "mechanisms: &m [PLAIN]\n", `mechanisms: must not use anchors, aliases or tags`},
		{"second document", small + "---\nstore: t\n", `c.yaml:7:1: must be a single document; this is the second`},
		{"empty", "# nothing\n", `c.yaml: is empty`},
		{"no mapping", "- a\n", `c.yaml:1:1: must have keys: nodes, `},
		{"no YAML", "nodes: [\n", `c.yaml:1:8: is not YAML: sequence end token ']' not found`},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := config.Parse("c.yaml", []byte(c.text))
			require.Error(t, err)
			assert.Contains(t, err.Error(), c.want)
			var all config.Errors
			require.ErrorAs(t, err, &all)
		})
	}
}

func TestAllValidationErrorsAreReportedInFileOrder(t *testing.T) {
	_, err := config.Parse("c.yaml", []byte("stor: x\nnodes:\n  - name: 1\n    addr: [2]\nseed: x\n"))
	var all config.Errors
	require.ErrorAs(t, err, &all)
	var fields []string
	for _, one := range all {
		fields = append(fields, fmt.Sprintf("%d %s", one.Line, one.Field))
	}
	assert.Equal(t, []string{"1 stor", "1 control", "1 store", "3 nodes[0].name", "4 nodes[0].addr", "5 seed"}, fields)
	var first *config.Error
	require.ErrorAs(t, err, &first)
	assert.Equal(t, "stor", first.Field)
}

func TestAnywhereOptionAllowsPublicAddressWithoutTLS(t *testing.T) {
	_, err := config.Parse("c.yaml",
		[]byte(strings.Replace(small, "socket: c.sock", "listen: \"0.0.0.0:1\", token_file: f, anywhere: true", 1)))
	require.NoError(t, err)
}

// The password is in no error and no dump, whatever else is wrong.
func TestPasswordIsNeverShown(t *testing.T) {
	const password = "battery-staple"
	for _, text := range []string{
		small + "credentials: {user: u, password: " + password + ", password_env: X}\n",
		small + "credentials: {user: u, password: [" + password + "]}\n",
		small + "credentials: {user: u, password: {x: " + password + "}}\n",
		small + "credentials: {user: u, password: &" + password + " x}\n",
		small + "credentials: {user: u, password: *" + password + "}\n",
		small + "credentials:\n  user: u\n  password: \"" + password + "\n",
		small + "credentials:\n  user: u\n  password: '" + password + "\n",
		small + "credentials:\n  user: u\n  password: " + password + ": x\n",
		small + "credentials:\n  user: u\n  password: " + password + "\n  - x\n",
		small + "credentials:\n  user: u\n  password: @" + password + "\n",
		small + "credentials:\n  user: u\n  password: " + password + "\n\tx: y\n",
	} {
		_, err := config.Parse("c.yaml", []byte(text))
		require.Error(t, err, text)
		assert.NotContains(t, err.Error(), password)
	}
	c, err := config.Parse("c.yaml", []byte(small+"credentials: {user: u, password: "+password+"}\n"))
	require.NoError(t, err)
	var log bytes.Buffer
	got, err := c.Cluster(slog.New(slog.NewTextHandler(&log, nil)))
	require.NoError(t, err)
	assert.Equal(t, password, got.Credentials.Password)
	assert.Contains(t, log.String(), "password_in_file")
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%d"} {
		assert.NotContains(t, fmt.Sprintf(verb, c), password)
		assert.NotContains(t, fmt.Sprintf(verb, *c.Credentials), password)
		assert.NotContains(t, fmt.Sprintf(verb, got), password)
	}
	assert.NotContains(t, log.String(), password)
}

func TestPasswordFromAFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "c.yaml")
	load := func(t *testing.T, password string) (kv.Credentials, error) {
		t.Helper()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "password"), []byte(password), 0o600))
		c, err := config.Parse(path, []byte(small+"credentials: {user: u, password_file: password}\n"))
		require.NoError(t, err)
		got, err := c.Cluster(slog.New(slog.DiscardHandler))
		return got.Credentials, err
	}
	login, err := load(t, "battery staple\n")
	require.NoError(t, err)
	assert.Equal(t, "battery staple", login.Password)
	login, err = load(t, "battery staple\r\n  \r\n")
	require.NoError(t, err)
	assert.Equal(t, "battery staple", login.Password)

	for password, want := range map[string]string{
		"":                        "is empty",
		"\n":                      "is empty",
		"battery\nstaple\n":       "has more than one line",
		strings.Repeat("b", 5000): "is larger than 4096 bytes",
	} {
		_, err := load(t, password)
		require.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), "battery")
		assert.NotContains(t, err.Error(), "bbb")
	}
}

func TestPasswordFromAnEmptyVariable(t *testing.T) {
	c, err := config.Parse("c.yaml", []byte(small+"credentials: {user: u, password_env: SHEARPIN_TEST_NOTHING}\n"))
	require.NoError(t, err)
	_, err = c.Cluster(slog.New(slog.DiscardHandler))
	assert.EqualError(t, err, "c.yaml: credentials: the environment variable is empty")
}

func TestFileThatCannotBeRead(t *testing.T) {
	_, err := config.Load(filepath.Join(t.TempDir(), "none.yaml"))
	require.ErrorIs(t, err, os.ErrNotExist)

	long := filepath.Join(t.TempDir(), "long.yaml")
	require.NoError(t, os.WriteFile(long, bytes.Repeat([]byte("#"), 1<<20+1), 0o600))
	_, err = config.Load(long)
	assert.ErrorContains(t, err, "is larger than 1048576 bytes")
}

func TestTheFilesOfAConfigurationAreCheckedTogether(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	write("c.yaml", `nodes: [{name: n0, addr: "127.0.0.1:1", colour: red}]
store: notes
credentials: {user: u, password_file: nowhere}
tls:
  ca: notes
  certificate: notes
  key: notes
management: {certificate: none.pem, key: none.key}
control: {socket: notes, listen: "127.0.0.1:0", token_file: notes}
`)
	write("notes", "milk\n")
	_, _, err := config.Check(filepath.Join(dir, "c.yaml"))
	text := strings.ReplaceAll(fmt.Sprint(err), dir+"/", "")
	assert.Equal(t, `c.yaml:1:41: nodes[0].colour: unknown key; valid keys are name, addr, group, weight, agent, external, system_port, disk
c.yaml:2:8: store: "notes" cannot be read: invalid database
c.yaml:3:39: credentials.password_file: open nowhere: no such file or directory
c.yaml:5:7: tls.ca: TLS file "notes": contains no certificate
c.yaml:6:16: tls.certificate: does not work with key notes: TLS file "notes": tls: failed to find any PEM data in certificate input
c.yaml:8:27: management.certificate: stat none.pem: no such file or directory
c.yaml:8:42: management.key: stat none.key: no such file or directory
c.yaml:9:19: control.socket: notes exists and is not a socket
c.yaml:9:61: control.token_file: notes has fewer than 16 characters`, text)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, entries, 2, "nothing is created")

	write("c.yaml", small+"credentials: {user: u, password: \"battery \"}\nbuckets: [{name: web sessions}]\n")
	c, err := config.Load(filepath.Join(dir, "c.yaml"))
	require.NoError(t, err)
	kept, err := store.OpenFile(c.Resolve(c.Store))
	require.NoError(t, err)
	require.NoError(t, kept.Close())
	t.Setenv("TMPDIR", filepath.Join(dir, "none"))
	_, warnings, err := config.Check(filepath.Join(dir, "c.yaml"))
	require.NoError(t, err, "a manager needs no room for a copy of its store")
	assert.Contains(t, warnings.Error(), "store: was not checked")
	assert.Contains(t, warnings.Error(), "6:34: credentials.password: is safer in a file of its own")
	write("no-password.yaml", small+"credentials: {user: u}\n")
	_, none, _ := config.Check(filepath.Join(dir, "no-password.yaml"))
	assert.NotContains(t, none.Error(), "is safer in a file", "there is none")
	assert.Contains(t, warnings.Error(), "ends with a space")
	assert.Contains(t, warnings.Error(),
		"7:18: buckets[0].name: the name may only contain A to Z, a to z, digits and _ - . %, unless the bucket exists")
	assert.NotContains(t, warnings.Error(), "battery")
}

// referenceAfter returns docs/reference.md from the end of a given text on.
func referenceAfter(t *testing.T, text string) string {
	t.Helper()
	page, err := os.ReadFile("../../../../../docs/reference.md")
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(page), text)
	require.True(t, found)
	return rest
}

// The tables in docs/reference.md have exactly the keys of the configurations.
func TestTheReferenceListsTheKeys(t *testing.T) {
	assert.ElementsMatch(t, config.Fields(), documentedKeys(t, "## Configuration\n"))
	assert.ElementsMatch(t, config.AgentFields(), documentedKeys(t, "## Configuration of an agent\n"))
}

// documentedKeys are those in the table of a section.
func documentedKeys(t *testing.T, heading string) (documented []string) {
	t.Helper()
	section, _, _ := strings.Cut(referenceAfter(t, heading), "\n## ")
	for line := range strings.Lines(section) {
		cells := strings.Split(line, "|")
		if len(cells) < 3 || !strings.HasPrefix(cells[1], " `") {
			continue
		}
		for name := range strings.SplitSeq(cells[1], ",") {
			documented = append(documented, strings.Trim(name, " `"))
		}
	}
	return documented
}

// People save files with any editor, and paste text from web pages.
func TestEncodingAndWhitespaceDoNotChangeAConfiguration(t *testing.T) {
	text := small + "buckets:\n  - name: \"a b\"\n    vbuckets: 64 # ok\nlog: {level: warn}\n"
	want, err := config.Parse("c.yaml", []byte(text))
	require.NoError(t, err)
	const noBreak = "\u00a0"
	utf16le := []byte{0xff, 0xfe}
	for _, r := range text {
		utf16le = append(utf16le, byte(r), 0)
	}
	for name, saved := range map[string]string{
		"byte-order mark":               "\ufeff" + text,
		"UTF-16":                        string(utf16le),
		"CRLF":                          strings.ReplaceAll(text, "\n", "\r\n"),
		"no-break spaces after colons":  strings.ReplaceAll(text, ": ", ":"+noBreak),
		"no-break spaces and spaces":    strings.ReplaceAll(text, ": ", ": "+noBreak),
		"no-break spaces as indents":    strings.ReplaceAll(text, "\n  ", "\n"+noBreak+noBreak),
		"no-break spaces at line ends":  strings.ReplaceAll(text, "\n", noBreak+"\n"),
		"no-break space before comment": strings.ReplaceAll(text, " # ", noBreak+"# "),
		"narrow no-break spaces":        strings.ReplaceAll(text, ": ", ":\u202f"),
		"shouted level":                 strings.ReplaceAll(text, "warn", "WARN"),
	} {
		got, err := config.Parse("c.yaml", []byte(saved))
		if assert.NoError(t, err, name) {
			assert.Equal(t, want.Content(), got.Content(), name)
		}
	}
}

func TestNoBreakSpacesInsideValuesArePreserved(t *testing.T) {
	for _, name := range []string{"\"a:\u00a0b\"", "'- \u00a0'", "a\u00a0b"} {
		c, err := config.Parse("c.yaml", []byte(small+"buckets: [{name: "+name+"}]\n"))
		if assert.NoError(t, err, name) {
			assert.Equal(t, strings.Trim(name, `"'`), c.Buckets[0].Name)
		}
	}
}

// Two spellings would count as two groups, and a replica could then go to the rack of its active.
func TestNoBreakSpacesInGroupNamesAreNormalized(t *testing.T) {
	c, err := config.Parse("c.yaml", []byte(strings.Replace(small, "store:", "    group: rack\u00a0a\nstore:", 1)))
	require.NoError(t, err)
	cluster, err := c.Cluster(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, "rack a", cluster.Nodes[0].Group)
}

func TestUnsupportedTextEncodingIsRejected(t *testing.T) {
	_, err := config.Parse("c.yaml", []byte(small+"buckets: [{name: caf\xe9}]\n"))
	assert.EqualError(t, err, "c.yaml:6:21: byte 0xe9 is not UTF-8: save the file as UTF-8")
	_, err = config.Parse("c.yaml", []byte(strings.Replace(small, "    addr", "\taddr", 1)))
	assert.ErrorContains(t, err, "c.yaml:3:1: is not YAML: it has a tab; YAML is indented with spaces")
}

func TestManagementAndCompactionKeysReachTheClusterConfig(t *testing.T) {
	c, err := config.Parse("c.yaml", []byte(small+`management: {listen: "0.0.0.0:8091", advertise: "m.example:8091"}
compaction: {threshold: 50, vbuckets_per_node: 1}
`))
	require.NoError(t, err)
	cluster, err := c.Cluster(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, rebalance.Management{Listen: "0.0.0.0:8091", Advertise: "m.example:8091"}, cluster.Management)
	assert.Equal(t, rebalance.Compaction{Threshold: 50, PerNode: 1}, cluster.Compaction)

	for text, want := range map[string]string{
		`management: {listen: ":8091"}`:                     "management.advertise: is missing",
		`management: {listen: here}`:                        "management.listen",
		`management: {advertise: "m.example:http"}`:         "management.advertise",
		`management: {certificate: c.pem}`:                  "needs both certificate and key, or neither",
		`management: {certificate: c.pem, key: k.pem}`:      "needs tls: clients",
		`compaction: {threshold: 0}`:                        "compaction.threshold: 0 must be 1 to 100",
		`compaction: {threshold: 30, vbuckets_per_node: 0}`: "compaction.vbuckets_per_node: 0 must be 1 or more",
	} {
		_, err := config.Parse("c.yaml", []byte(small+text+"\n"))
		require.ErrorContains(t, err, want, text)
	}
}

// docs/reference.md lists the keys that wait for the next start.
func TestTheReferenceListsTheKeysThatNeedARestart(t *testing.T) {
	sentence, _, _ := strings.Cut(referenceAfter(t, "only take effect after a restart:"), "Adding or removing")
	var listed []string
	for i, part := range strings.Split(sentence, "`") {
		if i%2 == 1 {
			listed = append(listed, part)
		}
	}
	require.NotEmpty(t, listed)
	for _, key := range config.Fields() {
		waits := slices.ContainsFunc(listed, func(l string) bool { return key == l || strings.HasPrefix(key, l+".") })
		assert.NotEqual(t, waits, config.Reloadable(strings.ReplaceAll(key, "[]", "")), key)
	}
	assert.False(t, config.Reloadable("tls"))
	assert.False(t, config.Reloadable("control.tls"))
}

// Commands have to work while somebody is editing the file.
func TestCommandsIgnoreErrorsOutsideTheControlSection(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.yaml")
	require.NoError(t, os.WriteFile(path, []byte(small+"verify: all\nseed: x\n"), 0o600))
	_, err := config.Load(path)
	require.Error(t, err)
	c, err := config.LoadControl(path)
	require.NoError(t, err)
	assert.Equal(t, "c.sock", c.Control.Socket)

	require.NoError(t, os.WriteFile(path, []byte(strings.Replace(small, "c.sock", "[]", 1)+"seed: x\n"), 0o600))
	_, err = config.LoadControl(path)
	assert.EqualError(t, err, path+":5:19: control.socket: must be text; put numbers and words like true in quotes")
}

func TestEtcdIsReachedAsConfigured(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "c.yaml")
	text := several("etcd", `{endpoints: ["http://localhost:2379"], prefix: /shearpin/prod, user: m1, password_file: p}`, "a:1")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	_, _, err := config.Check(path)
	require.ErrorContains(t, err, "etcd.password_file: open ")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "p"), []byte("battery\n"), 0o600))
	c, _, err := config.Check(path)
	require.NoError(t, err)
	options, err := c.EtcdOptions(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, []string{"http://localhost:2379"}, options.Endpoints)
	assert.Equal(t, "/shearpin/prod", options.Prefix)
	assert.Contains(t, c.Secrets(), "battery")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "p"), []byte("staple\n"), 0o600))
	encryption, password, err := options.Secrets()
	require.NoError(t, err)
	assert.Equal(t, "staple", password)
	assert.Nil(t, encryption)
}

func TestAClientCertificateIsPresentedToEtcd(t *testing.T) {
	long.Only(t)
	dir := t.TempDir()
	certificate, key, _ := webtest.Certify(t, dir)
	pair, err := tls.LoadX509KeyPair(certificate, key)
	require.NoError(t, err)
	server, err := etcdtest.Start(grpc.Creds(credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert,
	})))
	require.NoError(t, err)
	t.Cleanup(server.Close)
	for files, accepted := range map[string]bool{"ca: cert.pem": false, "ca: cert.pem, certificate: cert.pem, key: key.pem": true} {
		text := several("etcd", fmt.Sprintf("{endpoints: [\"https://%s\"], prefix: /a, %s}", server.Addr(), files), "a:1")
		c, err := config.Parse(filepath.Join(dir, "c.yaml"), []byte(text))
		require.NoError(t, err)
		options, err := c.EtcdOptions(slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		kept, err := etcd.OpenNow(t.Context(), options)
		require.Equal(t, accepted, err == nil, "%v", err)
		if accepted {
			require.NoError(t, kept.Close())
		}
	}
}

func TestRiskySettingsCauseWarnings(t *testing.T) {
	c, err := config.Parse(filepath.Join(t.TempDir(), "c.yaml"), []byte(`nodes: [{name: n0, addr: "h:1", agent: "127.0.0.1:2", disk: 500}]
etcd: {endpoints: ["https://127.0.0.1:1", "http://127.0.0.1:2"], prefix: /p, ca: old.pem}
control: {listen: "127.0.0.1:0", token_file: token, tls: {certificate: old.pem, key: old.key}}
buckets: [{name: b, quota: 256}]
throttle: {bytes_per_second: 20}
`))
	require.NoError(t, err)
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	old := &x509.Certificate{NotAfter: time.Date(2001, 2, 3, 12, 0, 0, 0, time.UTC)}
	certificate, err := x509.CreateCertificate(rand.Reader, old, old, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	for name, content := range map[string][]byte{
		"old.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		"old.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), "token": []byte("a-token-that-is-long-enough"),
	} {
		require.NoError(t, os.WriteFile(c.Resolve(name), content, 0o600))
	}
	warnings, err := c.CheckFiles()
	require.NoError(t, err)
	for _, want := range []string{
		"nodes[0].disk: is 500 bytes", "mixes http and https", "etcd.ca: has expired on 2001-02-03", "control.tls.certificate: has expired",
		"has no host name", "write 256MiB", "write 20MiB/s",
	} {
		assert.ErrorContains(t, warnings, want)
	}
}

func TestSystemPortIsPassedToClusterConfig(t *testing.T) {
	c, err := config.Parse("c.yaml",
		[]byte(strings.Replace(small, "store:", "  - {name: n1, addr: \"[::1]:11210\", system_port: 11209}\nstore:", 1)))
	require.NoError(t, err)
	got, err := c.Cluster(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, "127.0.0.1:11210", got.Nodes[0].SystemAddr())
	assert.Equal(t, "[::1]:11209", got.Nodes[1].SystemAddr())
}
