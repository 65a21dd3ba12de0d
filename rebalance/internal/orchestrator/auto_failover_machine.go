package orchestrator

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
)

const (
	// frameGap is the longest time between two frames. After a longer one the manager may have been suspended, and all times begin afresh, as
	// they do after a maintenance or when the members change.
	frameGap = 3 * time.Second
	// steady is how long no other node may have gone down or come back, so that nodes that fail together are decided on together.
	steady = 5 * time.Second
	// checkAgain is the time between two checks of the same nodes.
	checkAgain = 10 * time.Second
)

// frame is what is known about the active members at one time. Nodes that are neither up nor down have a problem that a failover would not
// solve, such as a wrong password.
type frame struct {
	At          time.Time
	Members     []string
	Up, Down    []string
	Maintenance bool
	// HalfIsEnough means that something else has decided which half of the cluster leads.
	HalfIsEnough bool
}

// majority reports whether enough nodes are up. Otherwise it may be the manager that is cut off.
func (f frame) majority() bool {
	return len(f.Up) > len(f.Down) || len(f.Up) == len(f.Down) && f.HalfIsEnough
}

// autoFailoverMachine decides whether nodes have been down for long enough, and whether so many may be failed over. Its caller checks whether
// the other nodes have everything.
type autoFailoverMachine struct {
	settings cluster.AutoFailoverSettings
	last     frame
	// since is when each node was first seen down, changed when the set last changed.
	since   map[string]time.Time
	changed time.Time
	// cutOff means that the times begin afresh when there is a majority again.
	cutOff bool
	// nodes are those that were checked last, and checked is when that began.
	nodes   []string
	checked time.Time
	// decision is nil if no node has been down for too long.
	decision *cluster.AutoFailoverDecision
}

// see takes a frame, about once a second. It returns the nodes whose failover must be checked now, or nil.
func (m *autoFailoverMachine) see(f frame, s cluster.AutoFailoverSettings) (check []string) {
	if f.At.Sub(m.last.At) > frameGap || s != m.settings || !slices.Equal(f.Members, m.last.Members) || m.last.Maintenance && !f.Maintenance {
		*m = autoFailoverMachine{settings: s, changed: f.At}
	}
	moved := !slices.Equal(f.Down, m.last.Down)
	if moved {
		m.changed = f.At
	}
	m.last = f
	if m.cutOff {
		m.since = nil
	}
	m.since = m.times(f)
	if m.cutOff && !f.majority() {
		return nil
	}
	m.cutOff = false
	nodes := m.due()
	switch {
	case nodes == nil:
		m.nodes, m.decision = nil, nil
	case f.Maintenance:
		m.decide(nodes, cluster.RefusedMaintenance, "nothing happens by itself during a maintenance")
	case !f.majority():
		m.cutOff = true
		m.decide(nodes, cluster.RefusedNoMajority, fmt.Sprintf("%d nodes are down and %d are up, so the manager may be cut off", len(f.Down), len(f.Up)))
	case len(nodes) > s.MaxNodes:
		m.decide(nodes, cluster.RefusedMaxNodes, fmt.Sprintf("%d nodes are down, and at most %d may be failed over", len(nodes), s.MaxNodes))
	case moved || !slices.Equal(nodes, m.nodes) || f.At.Sub(m.checked) >= checkAgain:
		m.nodes, m.checked = nodes, f.At
		return nodes
	}
	return nil
}

// times returns since when the nodes are down that are down now.
func (m *autoFailoverMachine) times(f frame) map[string]time.Time {
	since := map[string]time.Time{}
	for _, node := range f.Down {
		since[node] = f.At
		if at, known := m.since[node]; known {
			since[node] = at
		}
	}
	return since
}

// due returns the nodes to decide on, or nil. It waits for nodes that went down later, but not for longer than the same time again.
func (m *autoFailoverMachine) due() []string {
	after := m.settings.After.Duration()
	longest, due := time.Duration(0), []string(nil)
	for _, node := range slices.Sorted(maps.Keys(m.since)) {
		down := m.last.At.Sub(m.since[node])
		longest = max(longest, down)
		if down >= after {
			due = append(due, node)
		}
	}
	together := len(due) == len(m.since) && m.last.At.Sub(m.changed) >= steady
	if together || longest >= 2*after {
		return due
	}
	return nil
}

// answered takes the result of a check. It ignores one that has been overtaken.
func (m *autoFailoverMachine) answered(nodes []string, err error) {
	if m.nodes == nil || !slices.Equal(nodes, m.nodes) {
		return
	}
	reason := ""
	if err != nil {
		reason = err.Error()
	}
	m.decide(nodes, cluster.RefusalOf(err), reason)
	m.nodes = nodes
}

// decide keeps the time of a decision that stays the same.
func (m *autoFailoverMachine) decide(nodes []string, refused cluster.AutoFailoverRefusal, reason string) {
	m.nodes = nil // a check that is still running no longer counts
	if d := m.decision; d != nil && d.Refused == refused && slices.Equal(d.Nodes, nodes) {
		return
	}
	m.decision = &cluster.AutoFailoverDecision{Nodes: nodes, Refused: refused, Reason: strings.TrimPrefix(reason, "rebalance: "), At: m.last.At}
}

// standing sorts the active members into those that are up and those that are down. A node whose agent is silent is down only if
// another node's agent confirms that its engine is silent too.
func standing(members []string, statuses []cluster.NodeStatus, confirmed func(node string) bool) (up, down []string) {
	for _, is := range statuses {
		switch {
		case !slices.Contains(members, is.Node):
		case is.State == cluster.NodeUp:
			up = append(up, is.Node)
		case is.Problem == cluster.NodeNoAgent && !confirmed(is.Node):
		case is.Gone(), is.Problem == cluster.NodeWarmingUp, is.Problem == cluster.NodeNoBucket, is.Problem == cluster.NodeWarmupOOM:
			if is.State == cluster.NodeDown {
				down = append(down, is.Node)
			}
		}
	}
	return lists.Union(up), lists.Union(down)
}
