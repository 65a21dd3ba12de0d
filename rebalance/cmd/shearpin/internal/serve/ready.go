package serve

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// readyz reports the manager as ready once the configured buckets exist and its nodes have accepted
// its login. Nodes that are down are listed, but don't affect readiness, because the manager is
// needed most while nodes are down. No token is required, so the response contains no addresses or
// user names.
func (m *Manager) readyz(ctx context.Context, _ *http.Request) (client.Readiness, error) {
	switch {
	case isClosed(m.closing):
		return client.Readiness{}, errClosing
	case !isClosed(m.leads):
		return client.Readiness{}, m.notLeader(false)
	case isClosed(m.cluster.Done()): // some of its processes may still answer
		return client.Readiness{}, unready("the manager's top-level supervisor has exited", nil)
	case !isClosed(m.ready):
		text := "some nodes have not answered yet"
		if now := m.creating.Load(); now != nil {
			text = fmt.Sprintf("some configured buckets do not exist yet: %q is next", now.bucket)
		}
		return client.Readiness{}, unready(text, downNodes(m.cluster.NodeStatuses()))
	}
	_, err := m.cluster.State(ctx)
	var members []rebalance.Member
	if err == nil {
		members, err = m.cluster.Members(ctx)
	}
	if err != nil {
		return client.Readiness{}, &client.Problem{Code: client.CodeNotReady, Text: err.Error(), Cause: rebalance.Causes(err)}
	}
	statuses := activeNodes(members, m.cluster.NodeStatuses())
	if lockedOut(statuses) {
		return client.Readiness{}, unready("no node accepts the manager's connection", downNodes(statuses))
	}
	if m.config.Etcd != nil && !nodes.ReachesAgent(statuses) && m.checkFitness() != nil {
		return client.Readiness{}, unready("this manager is not fit to lead, and cannot reach any agent", nil)
	}
	return client.Readiness{Status: "ready", Missing: downNodes(statuses)}, nil
}

// Probe returns once the leader's orchestrator and all its supervisors have answered, so it blocks
// while the manager hangs. It queries neither the nodes nor the store, because a restart of the
// manager wouldn't bring those back. On a standby, it returns at once.
func (m *Manager) Probe(ctx context.Context) {
	if isClosed(m.leads) {
		// An error is an answer too, and a manager that has stopped exits by itself.
		_, _ = m.cluster.State(ctx)
		_, _ = m.cluster.Tree(ctx)
	}
}

func unready(text string, missing []string) error {
	if len(missing) > 0 {
		text += "; " + strings.Join(missing, "; ")
	}
	return &client.Problem{Code: client.CodeNotReady, Text: text, Cause: missing}
}

// activeNodes leaves out nodes that were failed over.
func activeNodes(members []rebalance.Member, nodes []rebalance.NodeStatus) (rest []rebalance.NodeStatus) {
	failedOver := map[string]bool{}
	for _, member := range members {
		failedOver[member.Name] = member.Membership != rebalance.Active
	}
	for _, n := range nodes {
		if !failedOver[n.Node] {
			rest = append(rest, n)
		}
	}
	return rest
}

// lockedOut reports whether the manager is locked out by its own configuration: no node is up, and
// at least one is running but refuses the manager.
func lockedOut(nodes []rebalance.NodeStatus) bool {
	up := func(n rebalance.NodeStatus) bool { return n.State == rebalance.NodeUp }
	return !slices.ContainsFunc(nodes, up) && slices.ContainsFunc(nodes, func(n rebalance.NodeStatus) bool {
		return n.Problem == rebalance.NodeLogin || n.Problem == rebalance.NodeTLS || n.Problem == rebalance.NodeForeign
	})
}

// downNodes names the nodes that have a problem.
func downNodes(nodes []rebalance.NodeStatus) (missing []string) {
	for _, p := range problems.OfNodes(nodes) {
		if p.Code != "" {
			missing = append(missing, p.Code)
		}
	}
	return missing
}

// awaitNodes waits until the state of each node is known, which takes no longer than Limits.Frozen.
func (m *Manager) awaitNodes() {
	unknown := func(n rebalance.NodeStatus) bool { return n.State == rebalance.NodeUnknown && n.Problem == "" }
	for slices.ContainsFunc(m.cluster.NodeStatuses(), unknown) {
		if !timing.Sleep(m.life, 50*time.Millisecond) {
			return
		}
	}
}
