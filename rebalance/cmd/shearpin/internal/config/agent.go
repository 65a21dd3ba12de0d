package config

import (
	"cmp"
	"errors"
	"log/slog"
	"syscall"

	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// Agent is the content of an agent's configuration file. Keys that also exist in a manager's file
// have the same meaning.
type Agent struct {
	// Path is the path of the file itself.
	Path string `yaml:"-"`
	// at maps each field to its position in the file.
	at map[string]*token.Position `yaml:"-"`
	// invalid means that the file itself has errors.
	invalid bool `yaml:"-"`
	// allowsEngineProblems is set by [Agent.AllowEngineProblems].
	allowsEngineProblems bool `yaml:"-"`

	// Node is the name of the agent's node, and Engine the address of its KV service.
	Node   string `yaml:"node"`
	Engine string `yaml:"engine"`
	// Listen is where managers reach the agent: host:port, or unix: and the path of a socket that
	// only its owner can open. Without PeerTLS, it must be a loopback address or a socket.
	Listen  string   `yaml:"listen"`
	PeerTLS *PeerTLS `yaml:"peer_tls"`
	// State is the file in which the agent records the leading manager.
	State string `yaml:"state"`

	Credentials    *Credentials `yaml:"credentials"`
	TLS            *TLS         `yaml:"tls"`
	Mechanisms     []string     `yaml:"mechanisms"`
	AllowPlainAuth bool         `yaml:"allow_plain_auth"`

	// Daemon is nil if something else runs the engine.
	Daemon *Daemon `yaml:"daemon"`

	Monitoring Monitoring `yaml:"monitoring"`
	Log        Log        `yaml:"log"`
}

// LoadAgent is [Load] for an agent's file.
func LoadAgent(path string) (*Agent, error) { return ifValid(read(path, adviceAgent, parseAgent)) }

// CheckAgent is [Check] for an agent's file.
func CheckAgent(path string) (a *Agent, warnings Errors, err error) {
	return withFiles(read(path, adviceAgent, parseAgent))
}

// ParseAgent is [Parse] for an agent's file.
func ParseAgent(path string, data []byte) (*Agent, error) {
	a, wrong := parseAgent(path, data)
	return ifValid(a, wrong, nil)
}

func parseAgent(path string, data []byte) (*Agent, Errors) {
	a := &Agent{Path: path, at: map[string]*token.Position{}}
	d := &decoder{file: path, at: a.at}
	if !d.read(data, a) {
		return nil, d.errors
	}
	values := &checker{c: a.commonConfig()}
	a.check(values)
	a.invalid = len(d.errors)+len(values.errors) > 0
	return a, append(d.errors, values.errors.without(d.errors)...)
}

// commonConfig returns the settings that an agent's file has in common with a manager's.
func (a *Agent) commonConfig() *Config {
	return &Config{
		Path: a.Path, at: a.at, Credentials: a.Credentials, TLS: a.TLS, PeerTLS: a.PeerTLS, Mechanisms: a.Mechanisms,
		AllowPlainAuth: a.AllowPlainAuth, Log: a.Log,
	}
}

// ForClients returns a configuration with which a client reaches the cluster through the agent's
// engine, and logs in as the agent does.
func (a *Agent) ForClients() *Config {
	c := a.commonConfig()
	c.Nodes, c.PeerTLS = []Node{{Name: a.Node, Addr: a.Engine}}, nil
	return c
}

func (a *Agent) check(ck *checker) {
	ck.credentials()
	ck.nodeConnections()
	ck.checkPeers()
	ck.log()
	ck.require("node", a.Node, "the name of the agent's node, as in the manager's configuration")
	ck.accept("engine", AddrProblem(a.Engine))
	ck.require("state", a.State, "the file that records the current leader")
	if _, ok := transport.Socket(a.Listen); ok {
		ck.accept("listen", AgentProblem(a.Listen))
	} else {
		ck.checkAddress("listen", a.Listen)
		if a.PeerTLS == nil && a.Listen != "" && !loopback.Is(a.Listen) {
			ck.errorf("listen", "%q can be reached from other machines, which needs peer_tls", a.Listen)
		}
	}
	a.Monitoring.check(ck)
	if a.Daemon != nil {
		a.checkDaemon(ck)
	}
}

// Resolve is [Config.Resolve] for an agent's file.
func (a *Agent) Resolve(path string) string { return a.commonConfig().Resolve(path) }

// CheckFiles is [Config.CheckFiles] for an agent's file: it reads the password and the
// certificates, and checks that the state file can be written.
func (a *Agent) CheckFiles() (warnings Errors, err error) {
	ck := &checker{c: a.commonConfig()}
	ck.password()
	ck.checkEncryption()
	if a.Unprotected() {
		ck.warnf("listen", "every user of this machine can command the agent: use unix:/PATH, which only its owner can open, or peer_tls")
	}
	if a.Daemon != nil {
		a.checkDaemonFiles(ck)
	}
	a.checkMonitoringFiles(ck)
	// A state file on a read-only file system is only a warning. The agent must still start, so
	// that it can report that the disk is read-only.
	if path := a.Resolve(a.State); errors.Is(checkWritable(path), syscall.EROFS) {
		ck.warnf("state", "%s is on a read-only file system: the agent will accept no changes from a new leader", path)
	} else {
		ck.checkWritable("state", a.State)
	}
	ck.checkIdentity(transport.Agent(a.Node))
	ck.expiries(a.Expiries())
	if path, ok := transport.Socket(a.Listen); ok {
		ck.socketFile("listen", path)
	}
	a.checkStart(ck)
	return ck.result()
}

// Unprotected reports whether every user of this machine can command the agent.
func (a *Agent) Unprotected() bool {
	_, private := transport.Socket(a.Listen)
	return a.PeerTLS == nil && !private
}

// Config converts the agent's configuration file to a rebalance.AgentConfig. Like [Config.Cluster],
// it reads the password and the certificates from their files.
func (a *Agent) Config(log *slog.Logger) (rebalance.AgentConfig, error) {
	shared, err := a.commonConfig().Cluster(log)
	if err != nil {
		return rebalance.AgentConfig{}, err
	}
	var engineTLS kv.TLSPaths
	var folder, local, localTLS string
	if a.Daemon != nil {
		engine, err := a.DaemonConfig()
		if err != nil {
			return rebalance.AgentConfig{}, err
		}
		engineTLS = kv.TLSPaths{CA: engine.CA, Certificate: engine.Certificate, Key: engine.Key}
		folder, local = engine.Folder, engine.Local
		if engine.Certificate != "" {
			localTLS = cmp.Or(engine.System, engine.Listen) // an unspecified address connects to this machine
		}
	}
	return rebalance.AgentConfig{
		Node: a.Node, Engine: a.Engine, Local: local, LocalTLS: localTLS, Listen: a.Listen, Peers: shared.Peers, State: a.Resolve(a.State),
		Credentials: shared.Credentials, TLSSource: shared.TLSSource, Mechanisms: shared.Mechanisms, AllowPlainAuth: shared.AllowPlainAuth,
		EngineTLS: engineTLS, EngineFolder: folder, Log: log,
	}, nil
}

// Changes is [Config.Changes] for an agent's file.
func (a *Agent) Changes(other *Agent) (live, restart []string) { return sortChanges(*a, *other) }
