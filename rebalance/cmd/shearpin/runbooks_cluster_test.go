package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// runbookCluster is a cluster with one manager and a store file, as in docs/by-hand.md. Only the
// machines are simulated: each service is a process on this one, and the page's addresses are never
// contacted.
type runbookCluster struct {
	t        *testing.T
	dir      string // with cluster.yaml
	machines []*machine
	manager  service
	// vars are the variables that the page has set. own are the operator's values, which take
	// precedence.
	vars, own []string

	documents documents
	writers   *workload.Writers
	// idle means that clients never write.
	idle bool
}

// machine has a KV node.
type machine struct {
	name, addr, group string
	// host is its address on the page.
	host, dir string
	// engine is the installed version.
	engine string
	kv     service
	// agent replicates into the node once the manager knows it at agentAddr.
	agent     service
	agentAddr string
	hasAgent  bool
}

// newRunbookCluster makes a cluster of six machines in three racks. The first four are a cluster
// whose bucket is full of documents.
func newRunbookCluster(t *testing.T, engine string) *runbookCluster {
	t.Helper()
	rc := &runbookCluster{t: t, dir: t.TempDir()}
	for i := range 6 {
		name := fmt.Sprint("n", i)
		m := &machine{
			name: name, host: fmt.Sprint("10.0.0.", i+1), addr: freeAddress(t), agentAddr: freeAddress(t),
			group: "rack-" + string(rune('a'+i/2)), dir: filepath.Join(rc.dir, name), engine: engine,
		}
		require.NoError(t, os.Mkdir(m.dir, 0o700))
		rc.machines = append(rc.machines, m)
	}
	for _, m := range rc.machines[:4] {
		rc.startNode(m)
	}
	rc.configure(rc.machines[:4])
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(rc.dir, "manager.log"))
			t.Logf("the manager's log:\n%s", log[max(0, len(log)-10_000):])
		}
	})
	rc.startManager()
	rc.fill()
	return rc
}

func freeAddress(t *testing.T) string {
	t.Helper()
	addr, err := processes.FreeAddress(t.Context())
	require.NoError(t, err)
	return addr
}

// configure writes cluster.yaml with these nodes.
func (rc *runbookCluster) configure(nodes []*machine) {
	rc.t.Helper()
	var b strings.Builder
	b.WriteString("store: shearpin.db\ncontrol: {socket: shearpin.sock}\nbuckets: [{name: orders, vbuckets: 32, replicas: 1}]\nnodes:\n")
	for _, m := range nodes {
		agent := ""
		if m.hasAgent {
			agent = fmt.Sprintf(", agent: %q", m.agentAddr)
		}
		fmt.Fprintf(&b, "  - {name: %s, addr: %q, group: %s%s}\n", m.name, m.addr, m.group, agent)
	}
	if rc.exists("peers") {
		b.WriteString("peer_tls: {ca: peers/ca.pem, certificate: peers/manager-m1.pem, key: peers/manager-m1.key}\n")
	}
	require.NoError(rc.t, os.WriteFile(filepath.Join(rc.dir, "cluster.yaml"), []byte(b.String()), 0o600))
}

func (rc *runbookCluster) exists(name string) bool {
	_, err := os.Stat(filepath.Join(rc.dir, name))
	return err == nil
}

// startAgent starts the agent of a node. It has certificates if the page has put some there.
func (rc *runbookCluster) startAgent(m *machine) {
	rc.t.Helper()
	config := fmt.Sprintf("{node: %s, engine: %q, listen: %q, state: agent.state", m.name, m.addr, m.agentAddr)
	if rc.exists("peers") {
		config += fmt.Sprintf(", peer_tls: {ca: ca.pem, certificate: agent-%[1]s.pem, key: agent-%[1]s.key}", m.name)
	}
	require.NoError(rc.t, os.WriteFile(filepath.Join(m.dir, "agent.yaml"), []byte(config+"}"), 0o600))
	m.agent.start(rc.t, m.dir, filepath.Join(m.dir, "agent.log"), "agent", "--ready", "agent-ready")
	require.Eventually(rc.t, func() bool { return rc.exists(m.name + "/agent-ready") }, within, 10*time.Millisecond)
}

// fill writes all documents, and returns when replicas have them too.
func (rc *runbookCluster) fill() {
	rc.t.Helper()
	var seeds []string
	for _, m := range rc.machines[:4] {
		seeds = append(seeds, m.addr)
	}
	rc.documents = writeDocuments(rc.t, 1000, seeds)
	rc.requireReplicas()
}

// write has clients write from now on, until requireDocuments.
func (rc *runbookCluster) write() {
	if rc.writers == nil && !rc.idle {
		rc.writers = workload.StartWriters(rc.t.Context(), rc.documents.clients, rc.documents.corpus, 1)
	}
}

// requireDocuments requires that no acknowledged write is lost, and that each document
// has its replica.
func (rc *runbookCluster) requireDocuments() {
	rc.t.Helper()
	if !rc.idle {
		require.NoError(rc.t, rc.writers.Stop())
	}
	rc.documents.require(rc.t)
	rc.requireReplicas()
}

func (rc *runbookCluster) requireReplicas() {
	rc.t.Helper()
	var chains vbmap.Map
	rc.ask("/buckets/orders/map", &chains)
	var nodes []workload.Node
	named := make([][]string, len(chains))
	for vb, chain := range chains {
		require.Len(rc.t, chain, 2)
		require.NotContains(rc.t, chain, "")
		named[vb] = chain
	}
	for _, m := range rc.machines {
		if slices.ContainsFunc(named, func(chain []string) bool { return slices.Contains(chain, m.name) }) {
			nodes = append(nodes, workload.Node{Name: m.name, Addr: m.addr})
		}
	}
	ctx, cancel := context.WithTimeout(rc.t.Context(), within)
	defer cancel()
	differ, err := workload.VerifyReplicas(ctx, nodes, kv.Credentials{}, "orders", named)
	require.NoError(rc.t, err)
	require.Empty(rc.t, differ)
}

// requireConfigured requires that cluster.yaml describes the cluster.
func (rc *runbookCluster) requireConfigured() {
	rc.t.Helper()
	var status client.Status
	rc.ask("/status", &status)
	require.Empty(rc.t, status.Configuration.Differences)
}

// ask queries the manager, retrying until one answers.
func (rc *runbookCluster) ask(path string, out any) {
	rc.t.Helper()
	ask(rc.t, filepath.Join(rc.dir, "shearpin.sock"), path, out)
}

// awaitStatus waits until is returns true for the manager's status.
func (rc *runbookCluster) awaitStatus(matches func(status rebalance.Status) bool) {
	rc.t.Helper()
	require.Eventually(rc.t, func() bool {
		var status rebalance.Status
		rc.ask("/status", &status)
		return matches(status)
	}, within, 10*time.Millisecond)
}

// members are the machines whose nodes the manager knows.
func (rc *runbookCluster) members() []*machine {
	rc.t.Helper()
	var members []rebalance.Member
	rc.ask("/nodes", &members)
	return slices.DeleteFunc(slices.Clone(rc.machines), func(m *machine) bool {
		i := slices.IndexFunc(members, func(known rebalance.Member) bool { return known.Name == m.name })
		m.hasAgent = i >= 0 && members[i].Agent != ""
		return i < 0
	})
}

// service is a process that can be started again.
type service struct{ cmd *exec.Cmd }

// start starts a program whose output goes to a file.
func (p *service) start(t *testing.T, dir, log string, args ...string) {
	t.Helper()
	require.Nil(t, p.cmd, "%s runs already", args)
	file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer file.Close()
	cmd := exec.CommandContext(t.Context(), "shearpin", args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, file, file
	require.NoError(t, cmd.Start())
	p.cmd = cmd
	t.Cleanup(func() { p.end(syscall.SIGKILL) })
}

// end sends a signal and returns when the process is gone.
func (p *service) end(signal os.Signal) {
	if p.cmd != nil {
		_ = p.cmd.Process.Signal(signal) // it may have ended by itself
		_ = p.cmd.Wait()
		p.cmd = nil
	}
}

func (rc *runbookCluster) startManager() {
	rc.t.Helper()
	rc.manager.start(rc.t, rc.dir, filepath.Join(rc.dir, "manager.log"), "serve")
}

func (rc *runbookCluster) startNode(m *machine) {
	rc.t.Helper()
	ready := filepath.Join(m.dir, "ready")
	require.NoError(rc.t, os.RemoveAll(ready))
	m.kv.start(rc.t, m.dir, filepath.Join(m.dir, "log"), "kvnode", "--name", m.name,
		"--listen", m.addr, "--data", "data", "--engine", m.engine,
		"--on-demand", "--admin", "127.0.0.1:0", "--ready", ready)
}

// awaitNode returns when the node is ready.
func (rc *runbookCluster) awaitNode(m *machine) (up nodeStartup) {
	rc.t.Helper()
	require.EventuallyWithT(rc.t, func(c *assert.CollectT) {
		text, err := os.ReadFile(filepath.Join(m.dir, "ready"))
		require.NoError(c, err)
		require.NoError(c, json.Unmarshal(text, &up))
	}, within, 10*time.Millisecond)
	return up
}

// fault sends a request to a node's API for faults.
func (rc *runbookCluster) fault(m *machine, method, path, rule string) {
	rc.t.Helper()
	r, err := http.NewRequestWithContext(rc.t.Context(), method, "http://"+rc.awaitNode(m).Admin+path, strings.NewReader(rule))
	require.NoError(rc.t, err)
	r.Header.Set("Content-Type", "application/json")
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	require.NoError(rc.t, err)
	defer answer.Body.Close()
	require.Less(rc.t, answer.StatusCode, http.StatusMultipleChoices)
}

var assignment = regexp.MustCompile(`^\w+=\S*( \w+=\S*)*$`)

// enter enters a line of the page, and requires that the command succeeds and prints what the
// comment says.
func (rc *runbookCluster) enter(line string) {
	rc.t.Helper()
	command, comment, _ := strings.Cut(line, " # ")
	command = strings.TrimSpace(command)
	switch {
	case command == "" || strings.HasPrefix(command, "#"):
	case assignment.MatchString(command):
		for _, m := range rc.machines {
			if addr := m.host + ":11207"; strings.Contains(command, addr) {
				rc.startNode(m) // the page expects a new node there
				rc.awaitNode(m)
				command = strings.ReplaceAll(command, addr, m.addr)
			}
			command = strings.ReplaceAll(command, m.host+":11299", m.agentAddr)
		}
		rc.vars = slices.Concat(rc.vars, strings.Fields(command), rc.own)
	case command == "$EDITOR cluster.yaml":
		rc.configure(rc.members())
	default:
		switch words := strings.Fields(os.Expand(command, rc.variable)); words[0] {
		case "ssh":
			rc.onNode(rc.machineAt(words[1]), strings.Join(words[2:], " "))
		case "scp":
			to, _, _ := strings.Cut(words[len(words)-1], ":")
			for _, file := range words[1 : len(words)-1] {
				text, err := os.ReadFile(filepath.Join(rc.dir, file))
				require.NoError(rc.t, err)
				require.NoError(rc.t, os.WriteFile(filepath.Join(rc.machineAt(to).dir, filepath.Base(file)), text, 0o600))
			}
		case "systemctl":
			rc.onManager(strings.Join(words, " "))
		default:
			rc.require(command, comment)
			if !strings.HasPrefix(command, "shearpin nodes add") { // the node to be replaced may still be down
				rc.write()
			}
		}
	}
}

func (rc *runbookCluster) machineAt(login string) *machine {
	at := slices.IndexFunc(rc.machines, func(m *machine) bool { return "root@"+m.host == login })
	require.GreaterOrEqual(rc.t, at, 0, login)
	return rc.machines[at]
}

// variable is the value of a variable that the page has set.
func (rc *runbookCluster) variable(name string) string {
	for _, v := range slices.Backward(rc.vars) {
		if value, found := strings.CutPrefix(v, name+"="); found {
			return value
		}
	}
	require.Fail(rc.t, "the page does not set $"+name)
	return ""
}

// require runs a command in a shell. In the comment, … stands for anything.
func (rc *runbookCluster) require(command, comment string) {
	rc.t.Helper()
	printed, err := shell(rc.t, rc.dir, command, rc.vars...) // all of them end by themselves
	require.NoError(rc.t, err, command)
	want := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(comment)), "…", ".*")
	require.Regexp(rc.t, want, printed, command)
}

// onNode simulates a command on a node's machine.
func (rc *runbookCluster) onNode(m *machine, command string) {
	rc.t.Helper()
	rc.t.Logf("%s$ %s", m.name, command)
	switch command {
	case "systemctl stop shearpin-engine":
		m.kv.end(os.Interrupt)
	case "systemctl start shearpin-engine":
		rc.startNode(m)
	case "systemctl start shearpin-agent":
		rc.startAgent(m)
	case "systemctl stop shearpin-agent":
		m.agent.end(os.Interrupt)
	case "systemctl restart shearpin-engine":
		m.kv.end(os.Interrupt)
		rc.startNode(m)
	case "systemctl restart shearpin-etcd shearpin":
		rc.onManager("systemctl restart shearpin")
	case "apt-get install -y kv":
		m.engine = "8.0"
	case "journalctl --vacuum-size=100M":
		rc.fault(m, http.MethodDelete, "/faults/1", "")
	default:
		require.Fail(rc.t, "nobody plays this command: "+command)
	}
}

// onManager simulates a command on the manager's machine.
func (rc *runbookCluster) onManager(command string) {
	rc.t.Helper()
	rc.t.Logf("$ %s", command)
	switch command {
	case "systemctl stop shearpin":
		rc.manager.end(os.Interrupt)
	case "systemctl start shearpin":
		rc.startManager()
	case "systemctl restart shearpin":
		rc.manager.end(os.Interrupt)
		rc.startManager()
	default:
		require.Fail(rc.t, "nobody plays this command: "+command)
	}
}
