package settings

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// AgentEndpoint returns the settings with which the agent connects to node at addr.
func AgentEndpoint(c *cluster.AgentConfig, node, addr string) kv.Endpoint {
	return kv.Endpoint{
		Node: node, Addr: addr, TLS: c.TLS, TLSSource: c.TLSSource, Credentials: c.Credentials,
		Mechanisms: c.Mechanisms, AllowPlainAuth: c.AllowPlainAuth, Dial: c.Dial, EngineTLS: c.EngineTLS,
	}
}

// OwnEndpoint returns the settings with which the agent connects to its own node.
func OwnEndpoint(c *cluster.AgentConfig) kv.Endpoint {
	own := AgentEndpoint(c, c.Node, cmp.Or(c.Local, c.Engine))
	if c.Local != "" {
		// The local port has no TLS, so don't log in with PLAIN. While the engine is down, any user
		// of the machine could listen on its port, and would be sent the password.
		//
		// AllowPlainAuth also lets the agent ask its engine to download a vbucket, a request that
		// contains the password. That is safe once SCRAM has authenticated the engine, provided
		// that the engine uses TLS to pass the password on.
		own.TLS = nil
		own.TLSSource = nil
		own.AllowPlainAuth = c.AllowPlainAuth || c.EngineTLS.CA != ""
		own.Mechanisms = slices.DeleteFunc(kv.DefaultMechanisms(), func(m kv.Mechanism) bool { return m == kv.Plain })
	}
	return own
}

// CheckAgent checks a configuration and fills in its defaults.
func CheckAgent(c cluster.AgentConfig) (cluster.AgentConfig, error) {
	if c.Node == "" {
		return c, errors.New("rebalance: AgentConfig.Node is empty")
	}
	endpoint := AgentEndpoint(&c, c.Node, c.Engine)
	var wrong *kv.EndpointError
	if err := endpoint.Validate(); errors.As(err, &wrong) && wrong.Field == "Addr" {
		return c, fmt.Errorf("rebalance: AgentConfig.Engine: %w", wrong.Err)
	} else if err != nil {
		return c, fmt.Errorf("rebalance: AgentConfig: %w", err)
	}
	if local := (kv.Endpoint{Addr: c.Local}); c.Local != "" && (local.Validate() != nil || !loopback.Is(c.Local)) {
		return c, fmt.Errorf("rebalance: AgentConfig.Local: %q must be host:port on the loopback interface, because it is not encrypted",
			c.Local)
	}
	if _, _, err := net.SplitHostPort(c.Listen); err != nil && c.Listener == nil {
		return c, fmt.Errorf("rebalance: AgentConfig.Listen: %w", err)
	}
	if c.Peers != nil {
		if err := transport.Agent(c.Node).Check(c.Peers); err != nil {
			return c, fmt.Errorf("rebalance: AgentConfig.Peers: %w", err)
		}
	}
	c.Mechanisms = slices.Clone(c.Mechanisms)
	c.Log = task.GuardLog(c.Log)
	c.Dial, c.LookupHost = guardDial(c.Log, c.Dial), guardLookup(c.Log, c.LookupHost)
	return c, nil
}

// AgentHasCertificate reports whether the agent may authenticate to nodes with a certificate.
func AgentHasCertificate(c *cluster.AgentConfig) bool {
	nodes := cluster.Config{TLS: c.TLS, TLSSource: c.TLSSource}
	return HasClientCertificate(&nodes)
}

// FixedAgentFields lists the fields that differ between c and other, but cannot change while the
// agent is open.
func FixedAgentFields(c *cluster.AgentConfig, other *cluster.AgentConfig) (fields []string) {
	for _, field := range []struct {
		name string
		same bool
	}{
		{"Node", c.Node == other.Node},
		{"Engine", c.Engine == other.Engine},
		{"EngineFolder", c.EngineFolder == other.EngineFolder},
		{"Local", c.Local == other.Local},
		{"LocalTLS", c.LocalTLS == other.LocalTLS},
		{"Listen", c.Listen == other.Listen || c.Listener != nil},
		{"State", c.State == other.State},
		{"Peers", (c.Peers == nil) == (other.Peers == nil)},
	} {
		if !field.same {
			fields = append(fields, field.name)
		}
	}
	return fields
}
