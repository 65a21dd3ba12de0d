package rebalance

import (
	"net"

	"github.com/shearpin/shearpin/rebalance/internal/clientcheck"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

func (c *Cluster) newClientCheck() *clientcheck.Checker {
	o := clientcheck.Options{Ports: c.clientPorts, Dial: c.config.Dial, Log: c.log.With("part", clientcheck.Name)}
	if settings.Encrypted(c.config) {
		o.TLS = settings.Encryption(c.config)
	}
	return &clientcheck.Checker{Options: o}
}

// clientPorts returns the ports that are advertised to clients, for the background check that new
// clients can connect. Each port maps to whether it should be checked now. A node's port is only
// checked while the node is up.
func (c *Cluster) clientPorts() map[clientcheck.Port]bool {
	ports := map[clientcheck.Port]bool{}
	// The default management port listens only on the loopback interface, so remote clients can't
	// be relying on it. A failed check of that port is therefore just a warning.
	given := c.config.Management
	isDefault := given.Listen == "" && given.Advertise == "" && given.Listener == nil
	management := clientcheck.Port{Addr: c.publisher.Management, IsManagement: true, IsOptional: isDefault}
	managementHost, _, _ := net.SplitHostPort(management.Addr)
	for _, node := range c.members.Active() {
		// Skip a node whose agent doesn't respond. The manager itself may be cut off from that
		// machine, in which case the check would fail although clients can still connect.
		n := c.health.Node(node.Name)
		ports[clientcheck.Port{Node: node.Name, Addr: node.Addr}] = n.State == NodeUp && n.Problem != NodeNoAgent
		if host, _, _ := net.SplitHostPort(node.Addr); host == managementHost && management.Node == "" {
			management.Node = node.Name
		}
	}
	if management.Addr != "" {
		ports[management] = true
	}
	return ports
}
