package layout

import (
	"cmp"
	"slices"
)

// A cluster should survive the loss of one server group. For that, most of its managers must be in
// other groups, and automatic failover must be allowed to take out all of the group's nodes.
// Nothing is known to fail together with a host that has no group.

// countIn returns how many of the hosts are in a server group.
func countIn(group string, hosts []Host) (n int) {
	for _, h := range hosts {
		if group != "" && h.Group == group {
			n++
		}
	}
	return n
}

// spreadManagers chooses the hosts of the managers that follow the given number of existing ones,
// by moving them forward in c.Hosts. Each is the first host whose group has the fewest managers.
func (c *Cluster) spreadManagers(existing int) {
	for i := existing; i < len(c.ManagerHosts()); i++ {
		chosen, rest := c.Hosts[:i], c.Hosts[i:]
		next := slices.MinFunc(rest, func(a, b Host) int { return cmp.Compare(countIn(a.Group, chosen), countIn(b.Group, chosen)) })
		c.Hosts = slices.Concat(chosen, []Host{next}, slices.DeleteFunc(slices.Clone(rest), func(h Host) bool { return h == next }))
	}
}

// GroupWithQuorum returns the server group without which etcd would have no quorum, or "". It
// returns "" too if all hosts are in one group, because nothing would survive its loss anyway.
func (c *Cluster) GroupWithQuorum() string {
	managers := c.ManagerHosts()
	for _, h := range managers {
		if n := countIn(h.Group, managers); n > 1 && countIn(h.Group, c.Hosts) < len(c.Hosts) {
			return h.Group
		}
	}
	return ""
}

// MaxNodesFor returns the value of auto_failover.max_nodes that allows the failover of one server
// group. It ignores a group with most of the hosts, because a failover needs a majority to be up.
func MaxNodesFor(hosts []Host) int {
	most := 1
	for _, h := range hosts {
		if size := countIn(h.Group, hosts); 2*size <= len(hosts) {
			most = max(most, size)
		}
	}
	return most
}

// MaxNodes returns auto_failover.max_nodes for the generated configurations.
func (c *Cluster) MaxNodes() int {
	if !c.FailsOverGroups {
		return 1
	}
	return MaxNodesFor(c.Hosts)
}
