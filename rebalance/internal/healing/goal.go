package healing

import (
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/store"
)

// goal is what a call of [Service.Reconcile] adds to the facts: the nodes that the cluster should
// have, and the cluster's status at the time of the call.
type goal struct {
	cluster.Status
	// Now is a time just before the status was read.
	Now    time.Time
	Origin cluster.Origin
	// Wanted lists the nodes that the cluster should have. No name or address appears twice.
	Wanted []cluster.Node
	// Silent has an error for each new node, or new address, that doesn't answer.
	Silent map[string]error
	// Unannounced means that a member's new address or server group hasn't been published to
	// clients yet.
	Unannounced bool
	members     []member
}

// member is a member of the cluster, together with what the caller of [Service.Reconcile] has
// requested for it.
type member struct {
	cluster.Member
	health cluster.NodeStatus
	// wanted is the member's entry in the list of nodes that was passed to [Service.Reconcile], and
	// isWanted reports whether there is one. isActive means that the member isn't failed over, and
	// isNeeded that a bucket's maps or server list still name it.
	wanted                       cluster.Node
	isWanted, isActive, isNeeded bool
	// isInTheWay means that the caller of [Service.Reconcile] has given this member's address to
	// another node, which can't use the address until the member gives it up.
	isInTheWay bool
	isStopping bool
}

// compare compares each member with the wanted nodes, and puts the results into g.members.
func (g *goal) compare(f *facts) {
	for _, stored := range g.Members {
		m := member{Member: stored, isActive: stored.Membership == cluster.Active, isStopping: f.member(stored.Name).isStopping()}
		m.isNeeded = slices.ContainsFunc(f.Buckets, func(doc store.BucketDoc) bool { return catalog.Needs(doc, m.Name) })
		if i := slices.IndexFunc(g.Nodes, func(n cluster.NodeStatus) bool { return n.Node == m.Name }); i >= 0 {
			m.health = g.Nodes[i]
		}
		for _, node := range g.Wanted {
			if node.Name == m.Name {
				m.wanted, m.isWanted = node, true
			} else if node.Addr == m.Addr {
				m.isInTheWay = true
			}
		}
		g.members = append(g.members, m)
	}
}

func (g *goal) unmet() []string {
	return conditions.Reasons(conditions.Unmet(g.Status, cluster.Healthy, cluster.Balanced))
}

func (g *goal) isReached() bool {
	return len(g.unmet())+len(g.missing()) == 0 && !g.Unannounced &&
		!g.has(func(m member) bool { return m.Node != m.wanted || !m.isActive })
}

func (g *goal) situation() string {
	var parts []string
	for _, node := range g.Wanted {
		parts = append(parts, fmt.Sprint(node))
	}
	for _, m := range g.members {
		parts = append(parts, fmt.Sprint(m.Member, m.health.Gone()))
	}
	return fmt.Sprint(slices.Sorted(slices.Values(parts)))
}

// needsRepair reports whether a bucket has to be repaired before its replicas can be rebuilt. That
// is the case if one of its nodes is unusable, if it has lost vbuckets, or if a rebalance of it
// might fail ([isBlocked]).
func (g *goal) needsRepair(doc store.BucketDoc) bool {
	return g.has(func(m member) bool { return !m.isUsable() && catalog.Needs(doc, m.Name) }) ||
		slices.ContainsFunc(g.Buckets, func(b cluster.BucketStatus) bool { return b.Name == doc.Name && (isBlocked(b) || b.Map.Lost > 0) })
}

func (g *goal) isTooSmallFor(b cluster.BucketStatus) bool { return len(g.Wanted) <= b.Replicas }

// missing returns the wanted nodes that aren't members.
func (g *goal) missing() (nodes []cluster.Node) {
	for _, node := range g.Wanted {
		if !g.has(func(m member) bool { return m.Name == node.Name }) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (g *goal) has(matches func(member) bool) bool {
	return slices.ContainsFunc(g.members, matches)
}

func (g *goal) names(matches func(member) bool) (names []string) {
	for _, m := range g.members {
		if matches(m) {
			names = append(names, m.Name)
		}
	}
	return names
}

// memberAt returns the name of the member that has an address, or "".
func (g *goal) memberAt(addr string) string {
	if i := slices.IndexFunc(g.Members, func(m cluster.Member) bool { return m.Addr == addr }); i >= 0 {
		return g.Members[i].Name
	}
	return ""
}

func (m member) isUp() bool {
	return m.health.State == cluster.NodeUp && !m.isStopping && (m.health.Agent == nil || m.health.Agent.State == cluster.AgentConnected)
}

func (m member) isUsable() bool { return m.isActive && m.isUp() }

// isDead reports whether the member is down in a way that neither waiting nor correcting its
// credentials will fix.
func (m member) isDead() bool {
	isBroken := m.hasBadDisk() || m.health.Problem == cluster.NodeForeign || m.health.Problem == cluster.NodeWarmupOOM
	return m.health.Gone() || (m.health.State == cluster.NodeDown && isBroken)
}

func (m member) hasBadDisk() bool {
	return slices.Contains([]cluster.NodeProblem{cluster.NodeFull, cluster.NodeDiskFailing, cluster.NodeNotPersisting}, m.health.Problem)
}

func (m member) hasNewAddress() bool {
	return m.isWanted && (m.Addr != m.wanted.Addr || m.Agent != m.wanted.Agent || m.SystemPort != m.wanted.SystemPort)
}

func (m member) hasNewSettings() bool {
	return m.isWanted && (m.Group != m.wanted.Group || m.Weight != m.wanted.Weight || m.External != m.wanted.External)
}
