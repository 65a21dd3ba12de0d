package settings

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

// AgentEndpoint returns how the agent reaches a node.
func AgentEndpoint(c *cluster.AgentConfig, node, addr string) kv.Endpoint {
	return kv.Endpoint{
		Node: node, Addr: addr, TLS: c.TLS, TLSSource: c.TLSSource, Credentials: c.Credentials,
		Mechanisms: c.Mechanisms, AllowPlainAuth: c.AllowPlainAuth, Dial: c.Dial, EngineTLS: c.EngineTLS,
	}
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
	if _, _, err := net.SplitHostPort(c.Listen); err != nil && c.Listener == nil {
		return c, fmt.Errorf("rebalance: AgentConfig.Listen: %w", err)
	}
	if c.Peers != nil {
		if err := transport.Agent(c.Node).Check(c.Peers); err != nil {
			return c, fmt.Errorf("rebalance: AgentConfig.Peers: %w", err)
		}
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c, nil
}

// AgentHasCertificate reports whether the agent may authenticate to nodes with a certificate.
func AgentHasCertificate(c *cluster.AgentConfig) bool {
	nodes := cluster.Config{TLS: c.TLS, TLSSource: c.TLSSource}
	return HasClientCertificate(&nodes)
}

// FixedAgentFields lists the fields that are different in another configuration but cannot change while the agent is open.
func FixedAgentFields(c *cluster.AgentConfig, other *cluster.AgentConfig) (fields []string) {
	for _, field := range []struct {
		name string
		same bool
	}{
		{"Node", c.Node == other.Node},
		{"Engine", c.Engine == other.Engine},
		{"EngineFolder", c.EngineFolder == other.EngineFolder},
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
