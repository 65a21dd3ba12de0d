package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// OfNodes returns the problems that the given nodes and their agents show by themselves.
func OfNodes(statuses []cluster.NodeStatus) List {
	return ofNodes(cluster.Status{Nodes: statuses}, nil)
}

// ofNodes returns the problems of all nodes and their agents. The argument down names the nodes of
// the outage.
func ofNodes(s cluster.Status, down []string) (all List) {
	statuses := slices.Clone(s.Nodes)
	for _, m := range s.Members {
		if !slices.ContainsFunc(statuses, func(n cluster.NodeStatus) bool { return n.Node == m.Name }) {
			statuses = append(statuses, cluster.NodeStatus{Node: m.Name, State: cluster.NodeUnknown})
		}
	}
	for _, n := range statuses {
		isGivenUp := BucketsOn(s, n.Node) == nil &&
			slices.ContainsFunc(s.Members, func(m cluster.Member) bool { return m.Name == n.Node && m.Membership != cluster.Active })
		for _, p := range ofNode(n) {
			switch {
			case isGivenUp: // no bucket depends on it
				p.Level, p.Prevents, p.IsQuiet = cluster.LevelNote, "", p.IsQuiet || (p.Kind == cluster.ProblemNode && n.Problem == "")
			case n.State == cluster.NodeDown, n.Problem == cluster.NodeFull, n.Problem == cluster.NodeNotPersisting:
				p.Level = cluster.LevelCritical
			}
			if p.Kind == cluster.ProblemAgent && !isGivenUp && NeedsAgentRestarted(s, n) {
				p.Remedies = []cluster.Remedy{RestartAgent(n.Node)}
			}
			p.IsDueToOutage = slices.Contains(down, n.Node)
			all = append(all, p)
		}
	}
	return all
}

// NeedsAgentRestarted reports whether only the agent of a node has stopped answering, and may be
// restarted. It mustn't while an engine's certificate is bad, because its replications could not
// reconnect.
func NeedsAgentRestarted(s cluster.Status, n cluster.NodeStatus) bool {
	isSilent := n.State == cluster.NodeUp && n.Agent != nil && n.Agent.State == cluster.AgentConnecting && n.Agent.Reason != ""
	return isSilent && !slices.ContainsFunc(s.ClientProblems, func(p cluster.HealthProblem) bool {
		return p.Kind == cluster.ProblemCertificate && !p.IsManagement
	})
}

// RestartAgent is the remedy for a node for which [NeedsAgentRestarted] holds.
func RestartAgent(node string) cluster.Remedy {
	remedy := Remedy(cluster.ProblemAgent, advice.AgentDown(node))
	remedy.Node = node
	return remedy
}

// kindsOfNodes has the kinds of those problems that are told apart while a node is up.
var kindsOfNodes = map[cluster.NodeProblem]cluster.ProblemKind{
	cluster.NodeFull: cluster.ProblemFull, cluster.NodeNotPersisting: cluster.ProblemNotPersisting, cluster.NodeSlow: cluster.ProblemSlow,
}

// ofNode returns the problem of a node's agent, and then that of its engine.
func ofNode(n cluster.NodeStatus) List {
	agent := ofAgent(n)
	p := Warning(cluster.ProblemNode, "%s is %s: %s", n.Node, n.State, n.Reason).on(n.Node)
	switch {
	case n.State == cluster.NodeUp && n.Problem == "":
		return agent
	case n.State == cluster.NodeUp:
		p.Kind = cmp.Or(kindsOfNodes[n.Problem], p.Kind)
		p = p.preventing(cluster.Healthy).because("%s: %s", n.Node, n.Reason)
		p.IsQuiet = n.Problem == cluster.NodeNoAgent && n.Agent != nil && n.Agent.Reason != "" // the agent's problem says more
	case n.State == cluster.NodeUnknown && n.Problem == "":
		p = Warning(cluster.ProblemNode, "%s has not answered yet", n.Node).on(n.Node).preventing(cluster.Healthy)
	default:
		p = p.preventing(cluster.Healthy)
	}
	if n.Problem != "" {
		p.Code = fmt.Sprintf("node %s is %s (%s)", n.Node, n.State, n.Problem)
	}
	if p.Kind == cluster.ProblemSlow {
		p.Prevents = ""
	}
	// One reason to wait for a node is enough. But a stop may excuse a full or stalled disk, so
	// neither may hide that the agent is missing.
	if p.Kind == cluster.ProblemNode && agent != nil {
		agent[0] = agent[0].partOf(p)
	}
	return append(agent, p)
}

func ofAgent(n cluster.NodeStatus) List {
	if n.Agent == nil || n.Agent.State == cluster.AgentConnected {
		return nil
	}
	p := Warning(cluster.ProblemAgent, "%s: its agent is not connected", n.Node).on(n.Node).preventing(cluster.Healthy)
	if n.Agent.Reason == "" { // the manager hasn't tried yet
		return List{p.quietly()}
	}
	p = p.because("%s: %s", p.Text, n.Agent.Reason)
	p.Text = n.Agent.Reason
	if n.Agent.State != cluster.AgentRefused {
		p.Text = fmt.Sprintf("the agent of %s does not answer; if it is not running, nothing is replicated to that node: %s",
			n.Node, p.Text)
	}
	return List{p}
}

// ofFailedOver returns the nodes that are failed over. They don't make a cluster unhealthy.
func ofFailedOver(s cluster.Status) (all List) {
	for _, m := range s.Members {
		if m.Membership == cluster.Active {
			continue
		}
		p := Note(cluster.ProblemFailedOver, "%s was failed over", m.Name).on(m.Name)
		if buckets := BucketsOn(s, m.Name); buckets != nil {
			p.Text += ", but still has copies of " + advice.Buckets(buckets)
		}
		all = append(all, p.preventing(cluster.Settled).because("%s is failed over", m.Name))
	}
	return all
}

// BucketsOn returns the buckets whose maps name a node.
func BucketsOn(s cluster.Status, node string) (buckets []string) {
	for _, b := range s.Buckets {
		if b.Map.Nodes[node] != (cluster.CopyCount{}) {
			buckets = append(buckets, b.Name)
		}
	}
	return buckets
}

// ofWarnings returns the resources that nodes are running out of.
func ofWarnings(s cluster.Status) (all List) {
	for _, w := range s.Warnings {
		p := Warning(cluster.ProblemWarning, "%s", w.Text)
		if w.Node != "" {
			p = Warning(cluster.ProblemWarning, "%s: %s", w.Node, w.Text).on(w.Node)
		}
		p.Warning = w
		all = append(all, p.preventing(""))
	}
	return all
}

// ofClients says why new clients can't work.
func ofClients(s cluster.Status) (all List) {
	for _, c := range s.ClientProblems {
		p := Critical(c.Kind, "%s", c.Text).on(c.Nodes...).preventing(cluster.Healthy)
		p.IsOfClients, p.IsManagement = true, c.IsManagement
		all = append(all, p)
	}
	return all
}

// ofContested says why the manager leaves some members alone.
func ofContested(s cluster.Status) (all List) {
	for _, m := range s.Contested {
		all = append(all, Critical(cluster.ProblemContested, "%s", m.Reason).on(m.Node).preventing(cluster.Healthy))
	}
	return all
}

// ofUsers says which nodes lack the latest change of the users, and why.
func ofUsers(s cluster.Status) (all List) {
	for _, node := range slices.Sorted(maps.Keys(s.UsersBehind)) {
		p := Warning(cluster.ProblemUsers, "%s has not confirmed the latest user changes: %s", node, s.UsersBehind[node])
		all = append(all, p.on(node).preventing(cluster.Healthy))
	}
	return all
}
