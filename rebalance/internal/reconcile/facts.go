package reconcile

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Facts are the inputs to a decision.
type Facts struct {
	cluster.Status
	// Now is a time just before the status was read.
	Now time.Time
	// Wanted lists the nodes that the cluster should have. No name or address appears twice.
	Wanted []cluster.Node
	// Needed are the members that a bucket depends on. Awaited are the failed-over members among
	// them that a bucket is waiting for, because their automatic failover skipped that bucket.
	Needed, Awaited []string
	// Unannounced means that the maps don't advertise the latest addresses yet.
	Unannounced bool
}

// member has the facts about one member.
type member struct {
	cluster.Member
	health cluster.NodeStatus
	// wanted is zero if the member should leave.
	wanted                       cluster.Node
	isWanted, isActive, isNeeded bool
	// isInTheWay means that another node is wanted at the member's address.
	isInTheWay bool
	// isReturning means that the manager is about to add the member back by itself.
	isReturning bool
}

func (f *Facts) members() (members []member) {
	for _, stored := range f.Members {
		m := member{Member: stored, isActive: stored.Membership == cluster.Active, isNeeded: slices.Contains(f.Needed, stored.Name)}
		if i := slices.IndexFunc(f.Nodes, func(n cluster.NodeStatus) bool { return n.Node == m.Name }); i >= 0 {
			m.health = f.Nodes[i]
		}
		for _, node := range f.Wanted {
			if node.Name == m.Name {
				m.wanted, m.isWanted = node, true
			} else if node.Addr == m.Addr {
				m.isInTheWay = true
			}
		}
		m.isReturning = slices.ContainsFunc(f.Returns, func(r cluster.Return) bool { return r.Node == m.Name && r.Obstacle == "" })
		members = append(members, m)
	}
	return members
}

// memberAt returns the name of the member that has an address, or "".
func (f *Facts) memberAt(addr string) string {
	if i := slices.IndexFunc(f.Members, func(m cluster.Member) bool { return m.Addr == addr }); i >= 0 {
		return f.Members[i].Name
	}
	return ""
}

func (m member) isUp() bool {
	return m.health.State == cluster.NodeUp && (m.health.Agent == nil || m.health.Agent.State == cluster.AgentConnected)
}

// isDead reports whether the member is down in a way that neither waiting nor correcting its
// credentials will fix.
func (m member) isDead() bool {
	isBroken := m.hasBadDisk() || m.health.Problem == cluster.NodeForeign || m.health.Problem == cluster.NodeWarmupOOM
	return m.health.Gone() || m.health.State == cluster.NodeDown && isBroken
}

func (m member) hasBadDisk() bool {
	return m.health.Problem == cluster.NodeFull || m.health.Problem == cluster.NodeDiskFailing
}

func (m member) hasNewAddress() bool {
	return m.isWanted && (m.Addr != m.wanted.Addr || m.Agent != m.wanted.Agent || m.SystemPort != m.wanted.SystemPort)
}

func (m member) hasNewSettings() bool {
	return m.isWanted && (m.Group != m.wanted.Group || m.Weight != m.wanted.Weight || m.External != m.wanted.External)
}
