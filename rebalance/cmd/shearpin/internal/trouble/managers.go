package trouble

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Managers describes any problem with the managers and their etcd. m may be nil.
func Managers(m *client.Managers) problems.List {
	if m == nil {
		return nil
	}
	found := append(ManagerFailures(m), unwantedLeaders(m)...)
	for _, e := range m.Etcd {
		if e.Outdated {
			found = append(found, problems.Warning(OfManagers, "etcd member %s has version %s: upgrade it to %s or later",
				e.Endpoint, e.Version, etcd.OldestVersion))
		}
	}
	for _, node := range m.LostButAnswering { // not critical, or an address that is reused elsewhere would keep the cluster unhealthy
		found = append(found, problems.Warning(
			OfManagers, "%s was declared lost, but its address %s answers. If that is the old machine, turn it off and erase its disks: "+
				"clients that reach it read old data, and their writes are lost", node.Name, node.Addr))
	}
	if EtcdSize(m) > len(m.Etcd) {
		found = append(found, problems.Warning(OfManagers, "etcd has %d members (%s), but etcd.endpoints lists only %d. %s",
			len(m.EtcdPeers), strings.Join(m.EtcdPeers, ", "), len(m.Etcd), advice.EtcdUnlisted()))
	}
	if EtcdSize(m) == 2 {
		found = append(found, problems.Warning(OfManagers, "etcd has only two members, so losing either stops all managers"))
	}
	return found
}

// unwantedLeaders names the managers that don't belong to the cluster, or that would change its
// settings if they took over.
func unwantedLeaders(m *client.Managers) (found problems.List) {
	for _, s := range m.Strays {
		found = append(found, problems.Warning(OfManagers, "manager %s is running, but doesn't count: %s. Stop and disable its services",
			strings.TrimSuffix(s.Name+" at "+s.ClaimedURL, " at "), s.Reason))
	}
	for _, s := range m.Standbys {
		if s.Differs != "" {
			found = append(found, problems.Warning(OfManagers, "manager %s has other settings than the leader: %s. "+
				"Make their configurations agree, and restart the one that you have changed", s.Name, s.Differs))
		}
	}
	return found
}

// EtcdSize returns the number of etcd members. If etcd hasn't reported its members, it returns the
// number of configured endpoints.
func EtcdSize(m *client.Managers) int { return cmp.Or(len(m.EtcdPeers), len(m.Etcd)) }

// ManagerFailures is like [Managers], but omits the risks that exist even when all managers and
// etcd members are working.
func ManagerFailures(m *client.Managers) (found problems.List) {
	if m == nil {
		return nil
	}
	if len(m.Etcd) == 0 {
		found = append(found, problems.Warning(OfManagers, "etcd and the standbys have not been checked yet"))
	}
	if m.EmptyStore {
		found = append(found, problems.Critical(
			OfManagers, "the store in etcd has no buckets, but the agents reject this manager: the cluster may already have a leader. "+
				"Before you adopt any bucket, check etcd.endpoints and etcd.prefix, and make sure that no etcd member was wiped"))
	}
	if slices.ContainsFunc(m.Etcd, func(e client.EtcdMember) bool { return e.Full }) {
		found = append(found,
			problems.Critical(OfManagers, "etcd is full, so nothing can be changed, and no other manager could take over. %s",
				advice.EtcdFull()))
	}
	for _, e := range m.Etcd {
		if e.Problem != "" && !e.Full {
			found = append(found, problems.Warning(OfManagers, "etcd member %s can't be used: %s", e.Endpoint, e.Problem))
		}
	}
	if m.Missing > 0 {
		which := ""
		if len(m.MissingURLs) > 0 {
			which = "; none is running at " + advice.And(m.MissingURLs)
		}
		found = append(found, problems.Warning(OfManagers, "standbys are missing: %d of %d managers are running%s",
			1+len(m.Standbys), 1+len(m.Standbys)+m.Missing, which))
	}
	for _, one := range append([]client.Manager{m.Leader}, m.Standbys...) {
		if one.Unfit != "" {
			found = append(found, problems.Warning(OfManagers, "manager %s is not fit to lead: %s", one.Name, one.Unfit))
		}
	}
	return found
}

// ManagerAdvice returns advice for a cluster in which managers or etcd members are down, or etcd
// has only two members.
func ManagerAdvice(s client.Status) (all []advice.Advice) {
	m := s.Managers
	if m == nil {
		return nil
	}
	down := slices.Clone(m.MissingURLs)
	for _, e := range m.Etcd {
		if e.Problem != "" && !e.Full {
			down = append(down, e.Endpoint)
		}
	}
	if len(down) == 0 && m.Missing > 0 {
		down = []string{""}
	}
	var hosts []string
	for _, at := range down {
		host := hostOf(at)
		switch node := nodeOn(host, s.Members); {
		case slices.Contains(hosts, host):
		case node == "" && s.Replacement.Unfinished: // a machine's node leaves before its manager does
			all = append(all, advice.MachineLeaving(host))
		default:
			all = append(all, advice.ManagerDown(host), advice.MachineLost(node))
		}
		hosts = append(hosts, host)
	}
	if len(all) == 0 && EtcdSize(m) == 2 {
		all = append(all, advice.TooFewManagers())
	}
	return all
}

// hostOf returns the host of a URL, or "".
func hostOf(address string) string {
	at, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return at.Hostname()
}

// nodeOn returns the name of the node on a host, or "".
func nodeOn(host string, members []cluster.Member) string {
	for _, m := range members {
		if own, _, _ := net.SplitHostPort(m.Addr); host != "" && own == host {
			return m.Name
		}
	}
	return ""
}
