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

// site is a cluster with one manager and a store file, as in docs/by-hand.md. Only the machines are simulated: each service is a
// process on this one, and the page's addresses are never contacted.
type site struct {
	t        *testing.T
	dir      string // with cluster.yaml
	machines []*machine
	manager  service
	// vars are the variables that the page has set. own are the operator's values, which take precedence.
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

// newSite makes a site of six machines in three racks. The first four are a cluster whose bucket is full of documents.
func newSite(t *testing.T, engine string) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir()}
	for i := range 6 {
		name := fmt.Sprint("n", i)
		m := &machine{
			name: name, host: fmt.Sprint("10.0.0.", i+1), addr: freeAddress(t), agentAddr: freeAddress(t),
			group: "rack-" + string(rune('a'+i/2)), dir: filepath.Join(s.dir, name), engine: engine,
		}
		require.NoError(t, os.Mkdir(m.dir, 0o700))
		s.machines = append(s.machines, m)
	}
	for _, m := range s.machines[:4] {
		s.startNode(m)
	}
	s.configure(s.machines[:4])
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(s.dir, "manager.log"))
			t.Logf("the manager's log:\n%s", log[max(0, len(log)-10_000):])
		}
	})
	s.startManager()
	s.fill()
	return s
}

func freeAddress(t *testing.T) string {
	t.Helper()
	addr, err := processes.FreeAddress(t.Context())
	require.NoError(t, err)
	return addr
}

// configure writes cluster.yaml with these nodes.
func (s *site) configure(nodes []*machine) {
	s.t.Helper()
	var b strings.Builder
	b.WriteString("store: shearpin.db\ncontrol: {socket: shearpin.sock}\nbuckets: [{name: orders, vbuckets: 32, replicas: 1}]\nnodes:\n")
	for _, m := range nodes {
		agent := ""
		if m.hasAgent {
			agent = fmt.Sprintf(", agent: %q", m.agentAddr)
		}
		fmt.Fprintf(&b, "  - {name: %s, addr: %q, group: %s%s}\n", m.name, m.addr, m.group, agent)
	}
	if s.exists("peers") {
		b.WriteString("peer_tls: {ca: peers/ca.pem, certificate: peers/manager-m1.pem, key: peers/manager-m1.key}\n")
	}
	require.NoError(s.t, os.WriteFile(filepath.Join(s.dir, "cluster.yaml"), []byte(b.String()), 0o600))
}

func (s *site) exists(name string) bool {
	_, err := os.Stat(filepath.Join(s.dir, name))
	return err == nil
}

// startAgent starts the agent of a node. It has certificates if the page has put some there.
func (s *site) startAgent(m *machine) {
	s.t.Helper()
	config := fmt.Sprintf("{node: %s, engine: %q, listen: %q, state: agent.state", m.name, m.addr, m.agentAddr)
	if s.exists("peers") {
		config += fmt.Sprintf(", peer_tls: {ca: ca.pem, certificate: agent-%[1]s.pem, key: agent-%[1]s.key}", m.name)
	}
	require.NoError(s.t, os.WriteFile(filepath.Join(m.dir, "agent.yaml"), []byte(config+"}"), 0o600))
	m.agent.start(s.t, m.dir, filepath.Join(m.dir, "agent.log"), "agent", "--ready", "agent-ready")
	require.Eventually(s.t, func() bool { return s.exists(m.name + "/agent-ready") }, within, 10*time.Millisecond)
}

// fill writes all documents, and returns when replicas have them too.
func (s *site) fill() {
	s.t.Helper()
	var seeds []string
	for _, m := range s.machines[:4] {
		seeds = append(seeds, m.addr)
	}
	s.documents = writeDocuments(s.t, 1000, seeds)
	s.requireReplicas()
}

// write has clients write from now on, until requireDocuments.
func (s *site) write() {
	if s.writers == nil && !s.idle {
		s.writers = workload.StartWriters(s.t.Context(), s.documents.clients, s.documents.corpus, 1)
	}
}

// requireDocuments requires that no acknowledged write is lost, and that each document has its replica.
func (s *site) requireDocuments() {
	s.t.Helper()
	if !s.idle {
		require.NoError(s.t, s.writers.Stop())
	}
	s.documents.require(s.t)
	s.requireReplicas()
}

func (s *site) requireReplicas() {
	s.t.Helper()
	var chains vbmap.Map
	s.ask("/buckets/orders/map", &chains)
	var nodes []workload.Node
	named := make([][]string, len(chains))
	for vb, chain := range chains {
		require.Len(s.t, chain, 2)
		require.NotContains(s.t, chain, "")
		named[vb] = chain
	}
	for _, m := range s.machines {
		if slices.ContainsFunc(named, func(chain []string) bool { return slices.Contains(chain, m.name) }) {
			nodes = append(nodes, workload.Node{Name: m.name, Addr: m.addr})
		}
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), within)
	defer cancel()
	differ, err := workload.VerifyReplicas(ctx, nodes, kv.Credentials{}, "orders", named)
	require.NoError(s.t, err)
	require.Empty(s.t, differ)
}

// requireConfigured requires that cluster.yaml describes the cluster.
func (s *site) requireConfigured() {
	s.t.Helper()
	var status client.Status
	s.ask("/status", &status)
	require.Empty(s.t, status.Configuration.Differences)
}

// ask queries the manager, retrying until one answers.
func (s *site) ask(path string, out any) {
	s.t.Helper()
	ask(s.t, filepath.Join(s.dir, "shearpin.sock"), path, out)
}

// awaitStatus waits until is returns true for the manager's status.
func (s *site) awaitStatus(is func(status rebalance.Status) bool) {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		var status rebalance.Status
		s.ask("/status", &status)
		return is(status)
	}, within, 10*time.Millisecond)
}

// members are the machines whose nodes the manager knows.
func (s *site) members() []*machine {
	s.t.Helper()
	var members []rebalance.Member
	s.ask("/nodes", &members)
	return slices.DeleteFunc(slices.Clone(s.machines), func(m *machine) bool {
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

func (s *site) startManager() {
	s.t.Helper()
	s.manager.start(s.t, s.dir, filepath.Join(s.dir, "manager.log"), "serve")
}

func (s *site) startNode(m *machine) {
	s.t.Helper()
	ready := filepath.Join(m.dir, "ready")
	require.NoError(s.t, os.RemoveAll(ready))
	m.kv.start(s.t, m.dir, filepath.Join(m.dir, "log"), "kvnode", "--name", m.name, "--listen", m.addr, "--data", "data", "--engine", m.engine,
		"--on-demand", "--admin", "127.0.0.1:0", "--ready", ready)
}

// awaitNode returns when the node is ready.
func (s *site) awaitNode(m *machine) (up ready) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		text, err := os.ReadFile(filepath.Join(m.dir, "ready"))
		require.NoError(c, err)
		require.NoError(c, json.Unmarshal(text, &up))
	}, within, 10*time.Millisecond)
	return up
}

// fault sends a request to a node's API for faults.
func (s *site) fault(m *machine, method, path, rule string) {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.awaitNode(m).Admin+path, strings.NewReader(rule))
	require.NoError(s.t, err)
	r.Header.Set("Content-Type", "application/json")
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	require.NoError(s.t, err)
	defer answer.Body.Close()
	require.Less(s.t, answer.StatusCode, http.StatusMultipleChoices)
}

var assignment = regexp.MustCompile(`^\w+=\S*( \w+=\S*)*$`)

// enter enters a line of the page, and requires that the command succeeds and prints what the comment says.
func (s *site) enter(line string) {
	s.t.Helper()
	command, comment, _ := strings.Cut(line, " # ")
	command = strings.TrimSpace(command)
	switch {
	case command == "" || strings.HasPrefix(command, "#"):
	case assignment.MatchString(command):
		for _, m := range s.machines {
			if addr := m.host + ":11207"; strings.Contains(command, addr) {
				s.startNode(m) // the page expects a new node there
				s.awaitNode(m)
				command = strings.ReplaceAll(command, addr, m.addr)
			}
			command = strings.ReplaceAll(command, m.host+":11299", m.agentAddr)
		}
		s.vars = slices.Concat(s.vars, strings.Fields(command), s.own)
	case command == "$EDITOR cluster.yaml":
		s.configure(s.members())
	default:
		switch words := strings.Fields(os.Expand(command, s.variable)); words[0] {
		case "ssh":
			s.onNode(s.machineAt(words[1]), strings.Join(words[2:], " "))
		case "scp":
			to, _, _ := strings.Cut(words[len(words)-1], ":")
			for _, file := range words[1 : len(words)-1] {
				text, err := os.ReadFile(filepath.Join(s.dir, file))
				require.NoError(s.t, err)
				require.NoError(s.t, os.WriteFile(filepath.Join(s.machineAt(to).dir, filepath.Base(file)), text, 0o600))
			}
		case "systemctl":
			s.onManager(strings.Join(words, " "))
		default:
			s.require(command, comment)
			if !strings.HasPrefix(command, "shearpin nodes add") { // the node to be replaced may still be down
				s.write()
			}
		}
	}
}

func (s *site) machineAt(login string) *machine {
	at := slices.IndexFunc(s.machines, func(m *machine) bool { return "root@"+m.host == login })
	require.GreaterOrEqual(s.t, at, 0, login)
	return s.machines[at]
}

// variable is the value of a variable that the page has set.
func (s *site) variable(name string) string {
	for _, v := range slices.Backward(s.vars) {
		if value, found := strings.CutPrefix(v, name+"="); found {
			return value
		}
	}
	require.Fail(s.t, "the page does not set $"+name)
	return ""
}

// require runs a command in a shell. In the comment, … stands for anything.
func (s *site) require(command, comment string) {
	s.t.Helper()
	printed, err := shell(s.t, s.dir, command, s.vars...) // all of them end by themselves
	require.NoError(s.t, err, command)
	want := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(comment)), "…", ".*")
	require.Regexp(s.t, want, printed, command)
}

// onNode simulates a command on a node's machine.
func (s *site) onNode(m *machine, command string) {
	s.t.Helper()
	s.t.Logf("%s$ %s", m.name, command)
	switch command {
	case "systemctl stop shearpin-engine":
		m.kv.end(os.Interrupt)
	case "systemctl start shearpin-engine":
		s.startNode(m)
	case "systemctl start shearpin-agent":
		s.startAgent(m)
	case "systemctl stop shearpin-agent":
		m.agent.end(os.Interrupt)
	case "systemctl restart shearpin-engine":
		m.kv.end(os.Interrupt)
		s.startNode(m)
	case "systemctl restart shearpin-etcd shearpin":
		s.onManager("systemctl restart shearpin")
	case "apt-get install -y kv":
		m.engine = "8.0"
	case "journalctl --vacuum-size=100M":
		s.fault(m, http.MethodDelete, "/faults/1", "")
	default:
		require.Fail(s.t, "nobody plays this command: "+command)
	}
}

// onManager simulates a command on the manager's machine.
func (s *site) onManager(command string) {
	s.t.Helper()
	s.t.Logf("$ %s", command)
	switch command {
	case "systemctl stop shearpin":
		s.manager.end(os.Interrupt)
	case "systemctl start shearpin":
		s.startManager()
	case "systemctl restart shearpin":
		s.manager.end(os.Interrupt)
		s.startManager()
	default:
		require.Fail(s.t, "nobody plays this command: "+command)
	}
}
