package processes

import (
	"bytes"
	"cmp"
	"context"
	crypto "crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// Options say how the processes are started. The zero value works.
type Options struct {
	// Agents starts an agent for each node. Without agents, the managers run the replication
	// streams themselves.
	Agents bool
	// Credentials are the login of managers and agents on the engines; nil disables authentication.
	Credentials *kv.Credentials
	// Engine lists additional flags for each engine.
	Engine []string
	// Faults enables each engine's fault injection API. It also gives each engine a data directory.
	Faults bool
	// Manager holds additional keys for the configuration of each manager.
	Manager map[string]any
	// Etcd lists additional flags for each etcd member.
	Etcd []string
	// Debug makes managers and agents log details.
	Debug bool
	// Page makes each manager listen on a loopback address too, for browsers.
	Page bool
	// Program is the shearpin executable; empty means the running program.
	Program string
}

// Cluster is a cluster of processes, and the folder with their configurations, logs and store. Its
// methods must not be called concurrently, but the methods of its processes may be.
type Cluster struct {
	opts    Options
	program string
	dir     string
	parent  parent
	token   *string // the managers' token; a pointer, so that printing the struct doesn't show it
	nodes   []*Node
	etcd    []*Member

	mu        sync.Mutex
	processes []*Process
}

// passwordVariable is the environment variable that passes the password to engines, agents and
// managers.
const passwordVariable = "SHEARPIN_PASSWORD"

// New returns a cluster without processes. Close it when done.
func New(opts Options) (*Cluster, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c := &Cluster{opts: opts, program: cmp.Or(opts.Program, program), token: new(crypto.Text())}
	if c.dir, err = os.MkdirTemp("", "shearpin-"); err != nil {
		return nil, err
	}
	if c.dir, err = filepath.Abs(c.dir); err != nil { // the processes run there
		return nil, err
	}
	if why := loopback.SocketProblem(filepath.Join(c.dir, "manager.sock")); why != "" {
		return nil, errors.Join(fmt.Errorf("TMPDIR is too long: %s", why), os.RemoveAll(c.dir))
	}
	c.parent = newParent()
	return c, nil
}

// Dir is the folder of the cluster. It is removed at the end.
func (c *Cluster) Dir() string { return c.dir }

func (c *Cluster) track(p *Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.processes = append(c.processes, p)
}

// Logs yields each line that a process has logged, process by process.
func (c *Cluster) Logs() iter.Seq2[*Process, []byte] {
	return func(yield func(*Process, []byte) bool) {
		c.mu.Lock()
		all := slices.Clone(c.processes)
		c.mu.Unlock()
		for _, p := range all {
			text, _ := os.ReadFile(p.Log) // a missing log has no lines
			for line := range bytes.Lines(text) {
				if !yield(p, bytes.TrimSpace(line)) {
					return
				}
			}
		}
	}
}

// Close kills all processes and removes their files.
func (c *Cluster) Close() error {
	c.mu.Lock()
	all := c.processes
	c.processes = nil
	c.mu.Unlock()
	for _, p := range all {
		p.Kill()
	}
	c.parent.close()
	return os.RemoveAll(c.dir)
}

// Node is a KV engine and its agent.
type Node struct {
	// Member is the node's entry in the managers' configuration.
	Member rebalance.Node
	Engine *Process
	// Agent is nil if the cluster has no agents. Monitoring is the address of the agent's metrics.
	Agent      *Process
	Monitoring string
	// Faults is the address of the engine's fault injection API, if the options enable it.
	Faults string
}

// StartNode starts a new node.
func (c *Cluster) StartNode(ctx context.Context, name string) (*Node, error) {
	n := &Node{Member: rebalance.Node{Name: name}}
	var err error
	if n.Member.Addr, err = FreeAddress(ctx); err != nil {
		return nil, err
	}
	if c.opts.Faults {
		if n.Faults, err = FreeAddress(ctx); err != nil {
			return nil, err
		}
	}
	if err := c.StartEngine(ctx, n); err != nil {
		return nil, err
	}
	if c.opts.Agents {
		if n.Member.Agent, err = FreeAddress(ctx); err != nil {
			return nil, err
		}
		if n.Monitoring, err = FreeAddress(ctx); err != nil {
			return nil, err
		}
		if err := c.StartAgent(ctx, n); err != nil {
			return nil, err
		}
	}
	c.nodes = append(c.nodes, n)
	return n, nil
}

// usedAddresses records the addresses that were handed out, because their processes might not be
// listening yet.
var usedAddresses sync.Map

// FreeAddress returns a free local address at which a process can also be restarted: its port is
// outside the range that the system assigns to outgoing connections.
func FreeAddress(ctx context.Context) (addr string, err error) {
	for range 100 {
		addr = fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(20_000))
		if _, taken := usedAddresses.LoadOrStore(addr, true); taken {
			continue
		}
		var listener net.Listener
		if listener, err = (&net.ListenConfig{}).Listen(ctx, "tcp", addr); err == nil {
			return addr, listener.Close()
		}
	}
	return "", err
}

// StartEngine starts the engine of a node, or starts it again at the same address.
func (c *Cluster) StartEngine(ctx context.Context, n *Node) (err error) {
	args := append([]string{"kvnode", "--name", n.Member.Name, "--listen", n.Member.Addr}, c.opts.Engine...)
	if login := c.opts.Credentials; login != nil {
		args = append(args, "--user", login.User)
	}
	if n.Faults != "" {
		args = append(args, "--admin", n.Faults, "--data", "engine-"+n.Member.Name)
	}
	n.Engine, err = c.start(ctx, "engine-"+n.Member.Name, c.program, args...)
	return err
}

// StartAgent starts the agent of a node, or starts it again at the same address.
func (c *Cluster) StartAgent(ctx context.Context, n *Node) error {
	trust, err := c.trust("agent-"+n.Member.Name, transport.Pairs{Agents: []string{n.Member.Name}})
	if err != nil {
		return err
	}
	path, err := c.write("agent-"+n.Member.Name+".yaml", c.common(map[string]any{
		"node": n.Member.Name, "engine": n.Member.Addr, "listen": n.Member.Agent, "state": "agent-" + n.Member.Name + ".state",
		"monitoring": map[string]any{"listen": n.Monitoring}, "peer_tls": trust,
	}))
	if err != nil {
		return err
	}
	n.Agent, err = c.start(ctx, "agent-"+n.Member.Name, c.program, "agent", "--config", path)
	return err
}

// Nodes returns the nodes started so far.
func (c *Cluster) Nodes() []*Node { return c.nodes }

// Manager is a manager process. Its configuration file lists the nodes that the [Cluster] had when
// the manager started.
type Manager struct {
	*Process

	// Socket is the manager's control socket.
	Socket string
	// Page is a link to the manager's web page, with the token; empty unless the
	// options enable the page.
	Page string
}

// Client returns a client for the manager. The caller must close it.
func (m *Manager) Client() *client.Client { return client.NewSocketClient(m.Socket) }

// DefaultStore is the store file that managers use by default.
const DefaultStore = "store.db"

// StartManager starts a manager on a store: a file in the folder of the cluster, or [InEtcd]. With
// etcd, it may start as a standby.
func (c *Cluster) StartManager(ctx context.Context, name, store string) (*Manager, error) {
	path, err := c.ConfigureManager(name, store)
	if err != nil {
		return nil, err
	}
	process, err := c.start(ctx, name, c.program, "serve", "--config", path)
	if err != nil {
		return nil, err
	}
	m := &Manager{Process: process, Socket: filepath.Join(c.dir, name+".sock")}
	if c.opts.Page {
		var up struct{ Addr string }
		if err := json.Unmarshal(process.readyLine, &up); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		m.Page = "http://" + up.Addr + "/#token=" + *c.token
	}
	return m, nil
}

// ConfigureManager writes the configuration of a manager, for commands that need no
// running manager.
func (c *Cluster) ConfigureManager(name, store string) (path string, err error) {
	control := map[string]any{"socket": name + ".sock"}
	if c.opts.Page {
		control["listen"], control["token_file"] = "127.0.0.1:0", "admin.token"
		if err := os.WriteFile(filepath.Join(c.dir, "admin.token"), []byte(*c.token), 0o600); err != nil {
			return "", err
		}
	}
	file := c.common(map[string]any{"control": control})
	if store == InEtcd {
		var endpoints []string
		for _, m := range c.etcd {
			endpoints = append(endpoints, m.Client)
		}
		file["etcd"] = map[string]any{"endpoints": endpoints, "prefix": "/shearpin"}
	} else {
		file["store"] = store
	}
	maps.Copy(file, c.opts.Manager)
	var nodes []map[string]any
	for _, n := range c.nodes {
		node := map[string]any{"name": n.Member.Name, "addr": n.Member.Addr}
		if n.Agent != nil {
			node["agent"] = n.Member.Agent
		}
		nodes = append(nodes, node)
	}
	file["nodes"] = nodes
	if c.opts.Agents {
		trust, err := c.trust("manager-"+name, transport.Pairs{Managers: []string{name}})
		if err != nil {
			return "", err
		}
		file["peer_tls"] = trust
	}
	return c.write(name+".yaml", file)
}

// certificateLifetime is how long the certificates are valid.
const certificateLifetime = 30 * 24 * time.Hour

// trust creates the certificates of a manager or an agent, and returns the configuration section
// that names them.
func (c *Cluster) trust(pair string, pairs transport.Pairs) (map[string]any, error) {
	pairs.Valid = certificateLifetime
	_, err := transport.Issue(c.dir, pairs)
	return map[string]any{"ca": "ca.pem", "certificate": pair + ".pem", "key": pair + ".key"}, err
}

// common adds the settings that managers and agents share.
func (c *Cluster) common(file map[string]any) map[string]any {
	file["log"] = map[string]any{"format": config.FormatJSON}
	if c.opts.Debug {
		file["log"] = map[string]any{"format": config.FormatJSON, "level": "debug"}
	}
	if login := c.opts.Credentials; login != nil {
		file["credentials"] = map[string]any{"user": login.User, "password_env": passwordVariable}
	}
	return file
}

// write writes a configuration file as JSON, which is also valid YAML.
func (c *Cluster) write(name string, file map[string]any) (path string, err error) {
	text, err := json.Marshal(file)
	if err != nil {
		return "", err
	}
	path = filepath.Join(c.dir, name)
	return path, os.WriteFile(path, text, 0o600)
}
