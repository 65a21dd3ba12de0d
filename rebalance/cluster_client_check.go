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

// clientPorts returns the ports that are advertised to clients, so that the client checker can try
// them. Each port maps to whether its node is up. The checker skips the ports that map to false.
func (c *Cluster) clientPorts() map[clientcheck.Port]bool {
	ports := map[clientcheck.Port]bool{}
	// By default, the management port is on the loopback interface. Clients on other machines then
	// have to work without it anyway, so the port counts as optional.
	given := c.config.Management
	isDefault := given.Listen == "" && given.Advertise == "" && given.Listener == nil
	management := clientcheck.Port{Addr: c.publisher.Management, IsManagement: true, IsOptional: isDefault}
	managementHost, _, _ := net.SplitHostPort(management.Addr)
	for _, node := range c.members.Active() {
		// Don't check a node whose agent doesn't answer. The manager may be cut off from that
		// machine, so a failed check wouldn't show that clients can't reach it.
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
