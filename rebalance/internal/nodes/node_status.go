package nodes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// AgentStatus returns the state of the connection to a remote agent in its public form.
func AgentStatus(p remote.Peer) cluster.NodeAgent {
	agent := cluster.NodeAgent{Addr: p.Addr, State: cluster.AgentConnecting, Since: p.Since, Release: p.Release}
	switch p.State {
	case remote.Connected:
		agent.State = cluster.AgentConnected
	case remote.Refused:
		agent.State = cluster.AgentRefused
	}
	if p.Err != nil {
		agent.Reason = p.Err.Error()
	}
	return agent
}

// NodeStatus returns a node's health in its public form.
func NodeStatus(n health.Node) cluster.NodeStatus {
	status := cluster.NodeStatus{
		Node: n.Name, State: n.State, Since: n.Since, Problem: n.Problem, Reason: n.Reason, Version: n.Version,
		Memory: cluster.NodeMemory{Used: n.MemoryUsed, Quota: n.MemoryQuota},
		Disk:   cluster.NodeDisk{Used: n.DiskUsed}, Connections: n.Connections,
	}
	if n.State == cluster.NodeUp {
		status.OpsPerSecond = n.OpsPerSecond
	}
	if disk, known := n.DiskSpace(); known {
		status.Disk.Free, status.Disk.Size = &disk.Free, disk.Size
	}
	if m := n.Machine; m.Reported {
		status.Machine = &cluster.NodeMachine{
			MemoryBytes: m.Memory.Size, AvailableBytes: m.Memory.Free, ClockOffset: cluster.Seconds(m.ClockOffset.Seconds()),
		}
	}
	return status
}

// NodeStatuses returns the status of all nodes, in the order they were added.
func (n *Nodes) NodeStatuses() []cluster.NodeStatus {
	nodes := n.Members.All()
	statuses := make([]cluster.NodeStatus, len(nodes))
	for i, node := range nodes {
		nodeHealth := n.Health.Node(node.Name)
		if nodeHealth.DiskWasFull && nodeHealth.State == cluster.NodeUp && nodeHealth.Problem != cluster.NodeFull {
			// The disk was full before the engine restarted, and no agent has measured it since.
			// Report the node as full only while it is failed over. After it is added back, it must
			// be able to get buckets, because only their writes can show that the disk has room
			// again.
			if member, _ := n.Members.Member(node.Name); member.Membership == cluster.FailedOver {
				nodeHealth.Problem, nodeHealth.Reason = cluster.NodeFull,
					"its disk was full before its engine restarted, and no agent has measured the disk since; "+
						"add the node back once there is room"
			}
		}
		if loading := n.Warmups.Of(node.Name); loading != "" && (nodeHealth.Problem == "" || nodeHealth.Problem == cluster.NodeWarmingUp) {
			nodeHealth.Problem, nodeHealth.Reason = cluster.NodeWarmingUp, "it is loading from disk: "+loading
		}
		statuses[i] = NodeStatus(nodeHealth)
		if node.Agent == "" {
			continue
		}
		statuses[i].Agent = &cluster.NodeAgent{Addr: node.Agent, State: cluster.AgentConnecting}
		if peer, ok := n.Agents.Peer(node.Name); ok && peer.Addr == node.Agent {
			*statuses[i].Agent = AgentStatus(peer)
		}
	}
	return statuses
}

// awaitInterval is the time between two checks of a node.
const awaitInterval = 500 * time.Millisecond

// AwaitNode waits until a node is fully in service, or the cluster is closed.
func (n *Nodes) AwaitNode(ctx context.Context, closed <-chan struct{}, name string) error {
	var last error
	for {
		missing := n.notReady(ctx, name)
		var taken *cluster.NodeTakenError
		var names *cluster.TwoNamesError
		switch {
		case missing == nil:
			return nil
		case errors.Is(missing, cluster.ErrUnknownNode), errors.As(missing, &taken), errors.As(missing, &names):
			return missing // waiting does not help
		case last == nil || ctx.Err() == nil: // otherwise the error only says that time ran out
			last = missing
		}
		select {
		case <-time.After(awaitInterval):
		case <-closed:
			return missing
		case <-ctx.Done():
			return &cluster.NodeNotReadyError{Node: name, Missing: timeoutCause(NodeStatus(n.Health.Node(name)), last)}
		}
	}
}

// timeoutCause replaces a timeout error with its underlying cause, if the node's status shows one.
func timeoutCause(status cluster.NodeStatus, err error) error {
	switch {
	case !errors.Is(err, context.DeadlineExceeded):
		return err
	case status.State == cluster.NodeDown:
		return DownError(status, err)
	case status.Problem == cluster.NodeNoAgent:
		return &cluster.AgentError{Node: status.Node, Problem: "does not answer", Err: err}
	}
	return err
}

// notReady returns why a node is not fully in service, nil if it is.
func (n *Nodes) notReady(ctx context.Context, name string) error {
	if err := n.Guard.Pass(ctx, await, "", name); err != nil {
		return err
	}
	// The node answers, but the health monitor may not have noticed yet. Wait until it has, because
	// the janitor and other operations skip a node that the monitor considers gone.
	if n.Health.Node(name).Gone() {
		return errors.New("it answers, but the health check has not reached it again yet")
	}
	docs, err := n.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		wanted := copiesOf(doc, name)
		if len(wanted) == 0 {
			continue
		}
		answers, err := n.Workers.Query(ctx, doc.Name, []string{name})
		if err != nil {
			return err
		}
		if ready := countReady(wanted, answers[name]); ready < len(wanted) {
			return fmt.Errorf("only %d of its %d vbuckets of %q are ready", ready, len(wanted), doc.Name)
		}
	}
	return nil
}

// copiesOf returns the copies that the map assigns to node, keyed by vbucket. The value is a
// replica's producer, or "" for an active.
func copiesOf(doc store.BucketDoc, node string) map[uint16]string {
	wanted := map[uint16]string{}
	for vb, chain := range doc.Map {
		switch {
		case chain.Active() == node:
			wanted[uint16(vb)] = ""
		case chain.Contains(node):
			wanted[uint16(vb)] = chain.Active()
		}
	}
	return wanted
}

// countReady counts the copies in service: actives that clients can use, and replicas with a stream
// from their active.
func countReady(wanted map[uint16]string, copies workercmd.Copies) (ready int) {
	for vb, producer := range wanted {
		state := copies.Copies[vb].State
		if (producer == "" && state == mcbp.VBucketActive && copies.Admits) ||
			(producer != "" && state == mcbp.VBucketReplica && copies.Streams[vb] == producer) {
			ready++
		}
	}
	return ready
}

// Replications asks all agents for the status of their replications.
func (n *Nodes) Replications(ctx context.Context, flights bool) (records []cluster.ReplicationRecord) {
	for _, tree := range n.Router.Records(ctx, flights) {
		if tree.Err != nil {
			records = append(records, cluster.ReplicationRecord{Bucket: tree.Bucket, Consumer: tree.Node, Err: tree.Err})
		}
		for i, link := range tree.Status.Links {
			records = append(records, cluster.ReplicationRecord{
				Bucket: tree.Bucket, Consumer: tree.Node, Status: link, Flight: tree.Flights[i],
			})
		}
	}
	return records
}

// Stats reads a group of statistics from a node, and passes the key and value of every statistic to
// the given function.
func (n *Nodes) Stats(ctx context.Context, node, bucket, group string, each func(key, value string)) error {
	all, err := enginecmd.Ask(ctx, n.send, n.Limits.Query, node, bucket, enginecmd.ReadStats{Group: group})
	for _, stat := range all {
		each(stat[0], stat[1])
	}
	return err
}
