package layout

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// Recover reconstructs a cluster's description from the hosts' folders in dir. It is used when the
// [Private] folder, which contains cluster.json, has been lost.
func Recover(dir string) (*Cluster, error) {
	paths, err := fs.Glob(os.DirFS(dir), "*/agent.yaml")
	if err != nil {
		return nil, err
	}
	c := &Cluster{Format: format, Managers: 1, Bucket: "default", stored: true}
	var manager *config.Config
	var first string
	for _, path := range paths {
		folder := filepath.Join(dir, filepath.Dir(path))
		h, err := c.recoverHost(folder)
		if err == nil && manager == nil && Exists(folder, "cluster.yaml") {
			first = h.Address
			manager, err = config.Load(filepath.Join(folder, "cluster.yaml"))
		}
		if err != nil {
			return nil, err
		}
		c.Hosts = append(c.Hosts, h)
	}
	if manager == nil {
		return nil, fmt.Errorf("%s describes no cluster, and has no folder of a manager: see the runbook \"The private folder is lost\"",
			dir)
	}
	if err := c.recoverManagers(manager, first); err != nil {
		return nil, err
	}
	return c, c.Check()
}

// recoverManagers helps to rebuild a lost cluster description, using the configuration file of the
// manager at the given address. It adds the nodes that c.Hosts still lacks, and copies the settings
// that only a manager's file has. It then moves the managers' hosts to the front of c.Hosts.
func (c *Cluster) recoverManagers(file *config.Config, address string) error {
	for _, n := range file.Nodes {
		if !slices.Contains(Names(c.Hosts), n.Name) { // a machine that is down has no folder
			h, err := ParseHost(n.Name + "=" + hostOf(n.Addr))
			if err != nil {
				return fmt.Errorf("%s: node %q: %w", file.Path, n.Name, err)
			}
			c.Hosts = append(c.Hosts, h)
		}
		c.Hosts[slices.Index(Names(c.Hosts), n.Name)].Group = n.Group
	}
	if len(file.Buckets) > 0 {
		c.Bucket, c.BucketSettings = file.Buckets[0].Name, settingsOf(file.Buckets[0], len(c.Hosts))
	}
	c.AddsBack = file.AutoFailover.AddBackAfter > 0
	c.HandsOver = file.AutoFailover.HandOver != nil && *file.AutoFailover.HandOver
	c.WatchesDisks, c.Retries = file.AutoFailover.DiskPeriod > 0, file.Retry.Enabled
	c.FailsOverGroups = c.WatchesDisks && max(file.AutoFailover.MaxNodes, 1) == MaxNodesFor(c.Hosts)
	managers := []string{address}
	if file.Etcd != nil {
		c.Managers = 3
		for _, url := range file.Managers {
			if other := hostOf(strings.TrimPrefix(url, "https://")); other != address {
				managers = append(managers, other)
			}
		}
	}
	for i, manager := range managers {
		at := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.Address == manager })
		if at < i {
			return fmt.Errorf("%s: the manager at %s has no node, or is listed twice", file.Path, manager)
		}
		c.Hosts[i], c.Hosts[at] = c.Hosts[at], c.Hosts[i]
	}
	if len(managers) != len(c.ManagerHosts()) {
		return fmt.Errorf("%s lists %d managers, not %d", file.Path, len(managers), len(c.ManagerHosts()))
	}
	return nil
}

// hostOf returns the host part of addr, which must already have been validated.
func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// recoverHost returns the host that a host's folder describes. It also copies the cluster-wide
// settings in that folder's agent.yaml into c, along with the host's additional addresses.
func (c *Cluster) recoverHost(folder string) (Host, error) {
	agent, err := config.LoadAgent(filepath.Join(folder, "agent.yaml"))
	if err != nil {
		return Host{}, err
	}
	address := hostOf(agent.Engine)
	h, err := ParseHost(agent.Node + "=" + address)
	if err != nil || agent.Daemon == nil || agent.Node != filepath.Base(folder) {
		return h, fmt.Errorf("%s must have the files that init wrote for a machine, and be named after its node, %q", folder, agent.Node)
	}
	c.Daemon, c.User = agent.Daemon.Command, agent.Credentials.User
	_, port, _ := net.SplitHostPort(agent.Daemon.System) // both are empty for an engine without a system port
	number, _ := strconv.Atoi(port)
	c.SystemPort = cmp.Or(c.SystemPort, number)

	pair, err := tls.LoadX509KeyPair(filepath.Join(folder, "engine.pem"), filepath.Join(folder, "engine.key"))
	if err != nil {
		return h, err
	}
	all := pair.Leaf.DNSNames
	for _, ip := range pair.Leaf.IPAddresses {
		all = append(all, ip.String())
	}
	c.setAddresses(h.Name, slices.DeleteFunc(all, func(other string) bool { return canonical(other) == canonical(address) }))
	return h, nil
}
