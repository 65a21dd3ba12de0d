package nodes

import (
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
)

// AgentStatus returns the state of the connection to a remote agent in its public form.
func AgentStatus(p remote.Peer) cluster.NodeAgent {
	is := cluster.NodeAgent{Addr: p.Addr, State: cluster.AgentConnecting, Since: p.Since, Release: p.Release}
	switch p.State {
	case remote.Connected:
		is.State = cluster.AgentConnected
	case remote.Refused:
		is.State = cluster.AgentRefused
	}
	if p.Err != nil {
		is.Reason = p.Err.Error()
	}
	return is
}

// NodeStatus returns a node's health in its public form.
func NodeStatus(n health.Node) cluster.NodeStatus {
	is := cluster.NodeStatus{
		Node: n.Name, State: n.State, Since: n.Since, Problem: n.Problem, Reason: n.Reason, Version: n.Version,
		Memory: cluster.NodeMemory{Used: n.MemoryUsed, Quota: n.MemoryQuota}, Disk: cluster.NodeDisk{Used: n.DiskUsed}, Connections: n.Connections,
	}
	if n.State == cluster.NodeUp {
		is.OpsPerSecond = n.OpsPerSecond
	}
	if disk, known := n.DiskSpace(); known {
		is.Disk.Free, is.Disk.Size = &disk.Free, disk.Size
	}
	if m := n.Machine; m.Reported {
		is.Machine = &cluster.NodeMachine{MemoryBytes: m.Memory.Size, AvailableBytes: m.Memory.Free, ClockOffset: cluster.Seconds(m.ClockOffset.Seconds())}
	}
	return is
}

// NodeStatuses returns the status of all nodes, in the order they were added.
func (n *Nodes) NodeStatuses() []cluster.NodeStatus {
	nodes := n.Members.All()
	statuses := make([]cluster.NodeStatus, len(nodes))
	for i, node := range nodes {
		is := n.Health.Node(node.Name)
		if is.DiskWasFull && is.State == cluster.NodeUp && is.Problem != cluster.NodeFull {
			// Only a bucket could show that the disk has room again, so the warning ends when the node is added back.
			if member, _ := n.Members.Member(node.Name); member.Membership == cluster.FailedOver {
				is.Problem, is.Reason = cluster.NodeFull, "its disk was full before its engine restarted, and no agent has measured it since; add the node back once there is room"
			}
		}
		if loading := n.Warmups.Of(node.Name); loading != "" && (is.Problem == "" || is.Problem == cluster.NodeWarmingUp) {
			is.Problem, is.Reason = cluster.NodeWarmingUp, "it is loading from disk: "+loading
		}
		statuses[i] = NodeStatus(is)
		if node.Agent == "" {
			continue
		}
		statuses[i].Agent = &cluster.NodeAgent{Addr: node.Agent, State: cluster.AgentConnecting}
		if peer, ok := n.Router.Remote.Peer(node.Name); ok && peer.Addr == node.Agent {
			*statuses[i].Agent = AgentStatus(peer)
		}
	}
	return statuses
}
