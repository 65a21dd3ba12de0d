package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// sample is a valid line for one of the grammar's commands.
type sample struct {
	name string
	node *kong.Node
	line string
}

// sampleArguments are for the commands that need more than a 1 for each required argument.
var sampleArguments = map[string]string{
	"demo": "--help", "completion": "bash", "wait": "--idle", "explain": "orders 0", "verify": "orders",
	"nodes add": "n3=127.0.0.1:1", "nodes edit": "n0 --weight 2", "nodes retire": "n0 --timeout 1s",
	"buckets edit": "orders --replicas 1", "buckets map": "orders", "collections list": "orders",
	"collections edit": "orders a.b --max-ttl 1h", "users add": "app --role data_reader:*", "users edit": "app --role data_reader:*",
	"keep-copy": "orders n0 --vbuckets 1", "throttle": "--moves-per-node 1", "maintenance on": "--for 1h",
	"auto-failover set": "--after 1m", "certificates": "certificates --agent n0",
	"get": "orders key0 --timeout 1ms", "set": "orders key0 value --timeout 1ms",
	"backup create": "orders backups --timeout 1ms", "backup restore": "backups orders --timeout 1ms",
	"backup create-cluster": "backups --timeout 1ms", "backup restore-cluster": "backups --timeout 1ms",
	"machines hand-over": "n0", "machines replace-ca": "trust",
}

// hiddenReadOnly is [readOnly] for the commands that the help leaves out.
var hiddenReadOnly = []string{"machines seal", "machines step check-nodes", "machines step had-backups", "machines step inherit"}

// everyCommand walks the grammar, so that the tests of a rule cover a new command by default.
func everyCommand(t *testing.T) (all []sample) {
	t.Helper()
	parser, err := grammar(new(commandLine), streams{}, func(int) {})
	require.NoError(t, err)
	for _, leaf := range parser.Model.Leaves(false) {
		name := strings.TrimPrefix(leaf.FullPath(), "shearpin ")
		arguments, isListed := sampleArguments[name]
		for _, argument := range leaf.Positional {
			if argument.Required && !isListed {
				arguments += " 1"
			}
		}
		all = append(all, sample{name, leaf, name + " " + arguments})
	}
	return all
}

func (c sample) isReadOnly() bool {
	return slices.Contains(readOnly, c.name) || slices.Contains(hiddenReadOnly, c.name)
}

func (c sample) hasFlag(name string) bool {
	return slices.ContainsFunc(c.node.Flags, func(flag *kong.Flag) bool { return flag.Name == name })
}

// enter runs a line and further words in this process.
func enter(line string, words ...string) (stdout, stderr string, status int) {
	out, errs := new(log), new(log)
	status = run(append(strings.Fields(line), words...), streams{in: strings.NewReader(""), out: out, err: errs})
	return out.String(), errs.String(), status
}

// decoy is a cluster that tells its name, and refuses everything else. It is idle, so that commands
// that wait for it end by themselves, and no request of theirs is still under way afterwards.
type decoy struct {
	socket, url, node string
	// asked counts the requests for its status, and touched all other requests and connections.
	asked, touched atomic.Int32
	// refusal is the code of its refusals.
	refusal atomic.Pointer[string]
}

const decoyToken = "a token that is long enough"

func newDecoy(t *testing.T, name, uuid string) *decoy {
	t.Helper()
	d := &decoy{socket: filepath.Join(shortDir(t), "c.sock")}
	d.refusal.Store(new(client.CodeFailed))
	manager := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer any = cluster.Status{State: cluster.Idle, Cluster: cluster.ClusterIdentity{UUID: uuid, Name: name}}
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Path == client.Prefix+"/status" || r.URL.Path == "/healthz" {
			d.asked.Add(1)
		} else {
			d.touched.Add(1)
			w.WriteHeader(http.StatusConflict)
			answer = client.Refusal{Error: &client.Problem{Code: *d.refusal.Load(), Text: "refused by " + name}}
		}
		assert.NoError(t, json.NewEncoder(w).Encode(answer))
	})
	overTCP, onSocket, node := httptest.NewServer(manager), httptest.NewUnstartedServer(manager), httptest.NewUnstartedServer(nil)
	require.NoError(t, onSocket.Listener.Close())
	var err error
	onSocket.Listener, err = net.Listen("unix", d.socket)
	require.NoError(t, err)
	node.Config.ConnState = func(conn net.Conn, state http.ConnState) {
		if state == http.StateNew {
			d.touched.Add(1)
			conn.Close()
		}
	}
	onSocket.Start()
	node.Start()
	for _, server := range []*httptest.Server{overTCP, onSocket, node} {
		t.Cleanup(server.Close)
	}
	d.url, d.node = overTCP.URL, node.Listener.Addr().String()
	return d
}

// enterFolder makes a new directory with the decoy's files the working directory: the folder that
// init writes, and, unless onlyFolder is set, cluster.yaml. No other program can be started there.
func (d *decoy) enterFolder(t *testing.T, onlyFolder bool) {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "")
	t.Setenv("SHEARPIN_CONTROL", "")
	require.NoError(t, os.MkdirAll("cluster/n0", 0o700))
	nodes := fmt.Sprintf("nodes: [{name: n0, addr: %q}]\n", d.node)
	files := map[string]string{
		"cluster/n0/token": decoyToken,
		"cluster/n0/cluster.yaml": nodes + fmt.Sprintf("etcd: {endpoints: [http://%s], prefix: /p}\nmanagers: [%s]\n", d.node, d.url) +
			fmt.Sprintf("control: {socket: %s, listen: %q, token_file: token}\n", d.socket, strings.TrimPrefix(d.url, "http://")),
	}
	if !onlyFolder {
		files["cluster.yaml"] = nodes + fmt.Sprintf("store: store.db\ncontrol: {socket: %s}\n", d.socket)
	}
	for name, text := range files {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
}
