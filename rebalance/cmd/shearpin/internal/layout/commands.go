package layout

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Start returns the commands that copy the files of a host from a folder, and start its services. They are separate lines, because sh -e ignores a
// failure before &&.
func (c *Cluster) Start(dir string, h Host) string {
	units := "shearpin-engine shearpin-agent"
	if c.hasEtcd(h) {
		units += " shearpin-etcd"
	}
	if c.manages(h) {
		units += " shearpin"
	}
	return fmt.Sprintf("%s\nssh root@%s systemctl enable --now %s", h.copy(dir, "*"), h.Address, units)
}

// Renew returns the command that replaces the certificates of a host. Its services notice that by themselves.
func (c *Cluster) Renew(dir string, h Host) string { return h.copy(dir, "*.pem") }

func (h Host) copy(dir, pattern string) string {
	host := h.Address
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if !filepath.IsAbs(dir) { // or scp might take it for an option or a host
		dir = "./" + filepath.Clean(dir)
	}
	return fmt.Sprintf("scp -p %s/%s/%s %s", advice.Word(dir), h.Name, pattern, advice.Word("root@"+host+":/etc/shearpin/"))
}

// OnManager returns a command line of ours that runs on the first manager's machine.
func (c *Cluster) OnManager(command string) string {
	return fmt.Sprintf("ssh root@%s %s", c.Hosts[0].Address, advice.Word("cd /etc/shearpin && "+command))
}

// Join returns the command with which a manager takes a new host into the cluster.
func (h Host) Join() string {
	return advice.NotMember(h.Name, h.at(enginePort), h.Group, h.at(agentPort), "", 0).Command
}

// Page returns the address of the first manager's page.
func (c *Cluster) Page() string { return "https://" + c.Hosts[0].at(controlPort) }
