package cluster

import (
	"fmt"
	"time"
)

// AgentStatus is what an agent reports about itself and its contact with a manager.
type AgentStatus struct {
	Node string `json:"node"`
	// Cluster is the UUID of the cluster that the agent belongs to, empty until the
	// agent has had a manager.
	Cluster string `json:"cluster,omitempty"`
	// Silence is how long the agent has been without a manager; 0 while it has one.
	Silence time.Duration `json:"silence_ns,omitempty"`
	// Orphaned lists, by bucket, the vbuckets that were being moved when the manager went away. The
	// next manager restores their replication.
	Orphaned map[string][]uint16 `json:"orphaned,omitempty"`
}

// NodeNotReadyError means that a node was not ready in time.
type NodeNotReadyError struct {
	Node string
	// Missing is the error from the last readiness check. It says what the node still lacked.
	Missing error
}

func (e *NodeNotReadyError) Error() string {
	if namesNode(e.Missing, e.Node) {
		return e.Missing.Error()
	}
	return fmt.Sprintf("node %s is not ready: %v", e.Node, e.Missing)
}

// Unwrap returns the reason why the node was not ready.
func (e *NodeNotReadyError) Unwrap() error { return e.Missing }

// Membership is a node's role in the cluster.
type Membership string

// The memberships.
const (
	// Active members may hold data.
	Active Membership = "active"
	// FailedOver members are out of service. The failover takes them out of the vbucket maps, and a
	// rebalance moves nothing to them until they are added back with rebalance.Cluster.AddBack.
	FailedOver Membership = "failed over"
)

// Member is a node of the cluster.
type Member struct {
	Node
	Membership Membership `json:"membership"`
	// DiscardDiverged means that a rebalance may delete those of the node's copies that have writes
	// that their actives lack. It is set by adding the node back with the option
	// rebalance.DiscardDiverged, and lasts until the node has been rebalanced.
	DiscardDiverged bool `json:"discard_diverged,omitempty"`
	// Drained means that the node was failed over gracefully, and that the other nodes have
	// persisted all its writes. It lasts until the node is added back.
	Drained bool `json:"drained,omitempty"`
}

// NotActiveError means that a failed-over node cannot be given data.
type NotActiveError struct {
	Node       string
	Membership Membership
}

func (e *NotActiveError) Error() string {
	return fmt.Sprintf("node %q is %s: add it back first", e.Node, e.Membership)
}

// Removal has the options of rebalance.Cluster.RemoveNodeWith.
type Removal struct {
	// AllowLoss removes the node even if it may have data that no other node has: its diverged
	// changes can't be saved, for example because it is down, or vbuckets are lost.
	AllowLoss bool `json:"allow_loss,omitempty"`
}

// NodeEdit describes the changes for rebalance.Cluster.EditNode. Empty and nil fields
// change nothing.
type NodeEdit struct {
	// Addr is the new host:port of the node's KV service.
	Addr string `json:"addr,omitempty"`
	// Group and Weight are as in [Node]. The next rebalance takes them into account.
	Group  *string `json:"group,omitempty"`
	Weight *int    `json:"weight,omitempty"`
	// Agent is as in [Node]. Changing it restarts the replications into the node at the new agent.
	// An empty string moves those replications into the manager's process.
	Agent *string `json:"agent,omitempty"`
	// External is as in [Node]. An empty string removes the external address.
	External *string `json:"external,omitempty"`
	// SystemPort is as in [Node]; 0 removes it. The port must lead to the same KV engine as the
	// node's address.
	SystemPort *int `json:"system_port,omitempty"`
}

// AnotherEngineError means that a node's new address was refused, because the KV engine there is
// not that node's engine. For example, the engine at the new address lacks the node's data, or the
// node's engine still answers at the old address. The field Why has the reason.
type AnotherEngineError struct{ Node, Addr, Why string }

func (e *AnotherEngineError) Error() string {
	return fmt.Sprintf("%s is not %s: %s", e.Addr, e.Node, e.Why)
}

// NodeState says whether a node is working.
type NodeState string

// The states of a node.
const (
	// NodeUnknown means that it is too early to tell: the manager has just started, the node has
	// just been added, or the node's host name could not be resolved yet (see [NodeUnresolved]).
	NodeUnknown NodeState = "unknown"
	NodeUp      NodeState = "up"
	NodeDown    NodeState = "down"
)

// NodeProblem is why a node is down, or what is wrong with it although it is up.
type NodeProblem string

// The problems of a node.
const (
	// NodeRefused means that nothing listens at the node's address.
	NodeRefused NodeProblem = "refused"
	// NodeUnreachable means that there is no response from the node's address.
	NodeUnreachable NodeProblem = "unreachable"
	// NodeUnresolved means that the name server has not answered, so that the node's address and
	// state are unknown.
	NodeUnresolved NodeProblem = "unresolved"
	// NodeLogin means that the node refuses the manager's user or password.
	NodeLogin NodeProblem = "login"
	// NodeTLS means that no encrypted connection can be made.
	NodeTLS NodeProblem = "tls"
	// NodeForeign means that something other than a KV engine listens at the node's address.
	NodeForeign NodeProblem = "no_kv_engine"
	// NodeFrozen means that the node has answered no request and sent nothing on any connection for
	// Limits.Frozen.
	NodeFrozen NodeProblem = "frozen"
	// NodeNoAgent means that the node's agent does not answer, or refuses this manager. The node
	// counts as up while its engine still talks to other nodes.
	NodeNoAgent NodeProblem = "no_agent"
	// NodeSlow means that the node is still sending data, but hasn't answered a request for as long
	// as the timeout [Limits].Frozen. The node counts as up.
	NodeSlow NodeProblem = "slow"
	// NodeWarmingUp means that the node is loading a bucket from disk. The node counts as down if
	// it is supposed to be serving that bucket. It can count as up if it is loading the bucket in
	// preparation for joining or rejoining the cluster.
	NodeWarmingUp NodeProblem = "warming_up"
	// NodeNoBucket means that the node lacks a bucket that it should have. This is normal after a
	// restart, until the manager has created the bucket again.
	NodeNoBucket NodeProblem = "no_bucket"
	// NodeFull means that the node has no memory or disk left for more data, or that writes to its
	// disk fail or hang. It counts as up.
	NodeFull NodeProblem = "full"
	// NodeWarmupOOM means that the node ran out of memory for the keys of a bucket when it loaded
	// them from disk. The bucket accepts no clients.
	NodeWarmupOOM NodeProblem = "warmup_oom"
	// NodeDiskFailing means that reads from the node's disk fail or hang. The node counts as up.
	NodeDiskFailing NodeProblem = "disk"
	// NodeNotPersisting means that a bucket has had unpersisted changes on the node for a minute,
	// without any being written to disk, and that those changes are still only in memory. The node
	// counts as up.
	NodeNotPersisting NodeProblem = "not_persisting"
	// NodeFlapping means that the node is up, but has gone down repeatedly, not
	// counting clean stops.
	NodeFlapping NodeProblem = "flapping"
	// NodeWrongClock means that the engine's clock differs by more than a minute from those of
	// other engines that agree with each other. The node counts as up, but gets no actives.
	NodeWrongClock NodeProblem = "wrong_clock"
	// NodeOther is any other problem.
	NodeOther NodeProblem = "other"
)

// NodeStatus describes a node's health.
type NodeStatus struct {
	Node  string    `json:"node"`
	State NodeState `json:"state"`
	// Since is when State began. For a node that stopped responding, it is when the node last sent
	// something.
	Since time.Time `json:"since"`
	// Problem is empty if the node is healthy. Reason describes the problem in a sentence.
	Problem NodeProblem `json:"problem,omitempty"`
	Reason  string      `json:"reason,omitempty"`
	// Version is the KV engine's version, empty if it has not reported one.
	Version string     `json:"version,omitempty"`
	Memory  NodeMemory `json:"memory"`
	Disk    NodeDisk   `json:"disk"`
	// Machine is nil unless the node has an agent that reports on its machine.
	Machine *NodeMachine `json:"machine,omitempty"`
	// Connections describes the engine's connections and their limits. It is zero unless the engine
	// has reported those limits.
	Connections NodeConnections `json:"connections,omitzero"`
	// OpsPerSecond is the rate of client reads, writes and deletions. It may be a few seconds old.
	OpsPerSecond uint64 `json:"ops_per_second,omitempty"`
	// Agent is the state of the node's agent. It is nil if the node has no agent, in which case the
	// manager's process replicates into the node.
	Agent *NodeAgent `json:"agent,omitempty"`
}

// AgentState is the state of the manager's connection to a node's agent.
type AgentState string

// The states of an agent.
const (
	// AgentConnecting means that the agent has not been reached yet, or no longer answers. If it is
	// running, it keeps replicating.
	AgentConnecting AgentState = "connecting"
	// AgentConnected means that the agent takes commands.
	AgentConnected AgentState = "connected"
	// AgentRefused means that the agent rejects this manager's commands.
	AgentRefused AgentState = "refused"
)

// Gone reports whether the node is down and may never return, because it refuses connections or
// doesn't answer at all. It is false if the node is down for a reason that only needs a corrected
// setting or a little time, such as a wrong password or a warmup.
func (s NodeStatus) Gone() bool {
	return s.State == NodeDown &&
		(s.Problem == NodeRefused || s.Problem == NodeUnreachable || s.Problem == NodeFrozen || s.Problem == NodeNoAgent)
}

// NodeAgent describes a node's agent.
type NodeAgent struct {
	// Addr is the host:port at which the manager connects to the agent.
	Addr  string     `json:"addr"`
	State AgentState `json:"state"`
	// Since is when State began.
	Since time.Time `json:"since"`
	// Reason says why the agent is not connected.
	Reason string `json:"reason,omitempty"`
	// Release is the version of the agent's program, empty if it has not reported one.
	Release string `json:"release,omitempty"`
}

// AgentChanged is published when the manager reaches a node's agent, loses contact with it, or is
// refused by it.
type AgentChanged struct {
	Node  string
	Agent NodeAgent
	At    time.Time
}

func (AgentChanged) clusterEvent() {}

// NodeMemory is the memory of a node's buckets, in bytes; 0 means unknown.
type NodeMemory struct {
	Used  uint64 `json:"used_bytes"`
	Quota uint64 `json:"quota_bytes"`
}

// NodeDisk is the disk space of a node's buckets, in bytes.
type NodeDisk struct {
	Used uint64 `json:"used_bytes"`
	// Free is the free space in the file system, nil if it is unknown. Real engines need an agent
	// to measure it. If the buckets are on several file systems, Free refers to the one with the
	// least room.
	Free *uint64 `json:"free_bytes,omitempty"`
	// Size is the total size of the file system whose free space is in Free. It is 0 if it is
	// unknown.
	Size uint64 `json:"size_bytes,omitempty"`
}

// ContestedMember is a member that the manager won't touch, because there is a conflict over its KV
// engine. For example, the engine may belong to another cluster. [Status].Contested lists the
// possible conflicts.
type ContestedMember struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

// NodeChanged is published when a node's State or Problem changes.
type NodeChanged struct {
	Before, After NodeStatus
	At            time.Time
}

func (NodeChanged) clusterEvent() {}

// NodeDownError means that an operation needs a node that is down, or that has too little memory or
// disk space.
type NodeDownError struct {
	Node string
	// Problem and Reason are as in the node's [NodeStatus].
	Problem NodeProblem
	Reason  string
	// Err is the error that the operation got from the node. It is nil if the operation was refused
	// before it tried to use the node. Err is not part of the message that the Error method
	// returns.
	Err error
}

func (e *NodeDownError) Error() string {
	state := "down"
	if e.Problem == NodeFull {
		state = "full"
	}
	return fmt.Sprintf("node %s is %s: %s", e.Node, state, e.Reason)
}

func (e *NodeDownError) Unwrap() error { return e.Err }

// namedNode returns the node that the error's text names; see [namesNode].
func (e *NodeDownError) namedNode() string { return e.Node }
