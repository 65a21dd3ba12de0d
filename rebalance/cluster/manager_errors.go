package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/store"
)

// ClusterIdentity identifies a cluster.
type ClusterIdentity struct {
	UUID string `json:"uuid"`
	// Name comes from the configuration, or is derived from the UUID.
	Name string `json:"name"`
}

// NodeTakenError means that a node belongs to another cluster. Nothing is changed on it.
type NodeTakenError struct {
	Node string
	// Cluster and UUID identify the cluster that the node belongs to. Cluster is its name, and is
	// empty if the name is not known.
	Cluster, UUID string
	// Left means that the node used to belong to this manager's cluster. A successor cluster has
	// since taken the node over, during a recovery or with rebalance.Cluster.Adopt.
	Left bool `json:",omitempty"`
	// CouchbaseServer means that the node is managed by Couchbase Server. Shearpin can't take over
	// such a node.
	CouchbaseServer bool `json:",omitempty"`
}

func (e *NodeTakenError) Error() string {
	if e.CouchbaseServer {
		return fmt.Sprintf("node %s is managed by Couchbase Server, and two managers would undo each other's changes: "+
			"set up separate engines, and move the documents with a backup and a restore", e.Node)
	}
	cluster := "another cluster"
	if e.Cluster != "" {
		cluster = fmt.Sprintf("the cluster %q", e.Cluster)
	}
	if e.Left { // adopting would take the node away from the cluster that clients use now
		return fmt.Sprintf("node %s belongs to %s (uuid %s), which has replaced this one: "+
			"if this machine was declared lost, turn it off and erase its disks",
			e.Node, cluster, e.UUID)
	}
	return fmt.Sprintf("node %s belongs to %s (uuid %s): remove it there, or if this manager has lost its store: %s",
		e.Node, cluster, e.UUID, advice.NodeTaken().Command)
}

// namedNode returns the node that the error's text names; see [namesNode].
func (e *NodeTakenError) namedNode() string { return e.Node }

// SameEngineError means that a KV engine is already a member under another name.
type SameEngineError struct {
	Node string
	// Member is the existing member.
	Member Member
}

func (e *SameEngineError) Error() string {
	text := fmt.Sprintf("%s is the same KV engine as member %s at %s", e.Node, e.Member.Name, e.Member.Addr)
	if e.Member.Membership == FailedOver {
		text += fmt.Sprintf(", which was failed over (%s)", advice.FailedOver(e.Member.Name).Command)
	}
	return text
}

// TwoNamesError means that several members of the cluster have turned out to be the same KV engine.
// The manager won't touch that engine until you remove all but one of those members with
// rebalance.Cluster.RemoveNode. No data is deleted: the engine's buckets then belong to the
// remaining member.
type TwoNamesError struct {
	// Nodes are in the order in which they were added.
	Nodes []string
}

func (e *TwoNamesError) Error() string {
	return fmt.Sprintf("%s are the same KV engine, which is left alone until one of the names is removed: %s",
		strings.Join(e.Nodes, " and "), advice.TwoNames(e.Nodes[len(e.Nodes)-1]).Command)
}

// AnotherManagerError means that another manager replicates the same bucket, so the two keep
// closing each other's replications.
type AnotherManagerError struct {
	// Nodes lists the nodes on which the other manager has displaced one of this manager's DCP
	// connections, by opening a connection with the same name. It is sorted.
	Nodes []string
	// Err is the error with which the first displaced DCP connection failed.
	Err error
}

func (e *AnotherManagerError) Error() string {
	return fmt.Sprintf("another manager replicates this bucket too, probably with a copy of this manager's store: "+
		"it has taken over the connections to %s; stop one of the two managers, or the old agent of a node that has moved",
		advice.And(e.Nodes))
}

func (e *AnotherManagerError) Unwrap() error { return e.Err }

// StoreOlderError means that the manager refuses to change a bucket, because its nodes have newer
// state than the store. rebalance.Cluster.Adopt brings the store up to date.
type StoreOlderError struct {
	Bucket, Node string
	// Published is the version of the map that the node hands out to clients, and Stored is the
	// version in the store.
	//
	// If the newer state was found in a vbucket rather than in the node's map, VB is that vbucket,
	// and Published is zero.
	Published, Stored store.Version
	VB                uint16
	// Rival means that the newer state comes from another manager, which is still running and
	// replicating the bucket.
	Rival bool
}

func (e *StoreOlderError) Error() string {
	if e.Rival {
		return fmt.Sprintf("another manager has taken over: "+
			"node %s has revision %d.%d of the map of %q, but this manager's store has %d.%d; "+
			"stop this manager, or stop the other one and run %s",
			e.Node, e.Published.Generation, e.Published.Revision, e.Bucket,
			e.Stored.Generation, e.Stored.Revision, advice.StoreOlder(e.Bucket).Command)
	}
	text := fmt.Sprintf("the store is older than the cluster: node %s has revision %d.%d of the map of %q, but the store has %d.%d",
		e.Node, e.Published.Generation, e.Published.Revision, e.Bucket, e.Stored.Generation, e.Stored.Revision)
	if e.Published == (store.Version{}) {
		text = fmt.Sprintf("the store is older than the cluster: node %s has an active of vb %d of %q that the store does not know",
			e.Node, e.VB, e.Bucket)
	}
	return text + "; the bucket is left alone until you run " + advice.StoreOlder(e.Bucket).Command
}

// StoreUnconfirmedError means that the store was restored from a backup, and the manager refuses to
// change a bucket until all its nodes have reported which map they have.
type StoreUnconfirmedError struct {
	Bucket string
	// Nodes are the nodes that did not answer.
	Nodes []string
}

func (e *StoreUnconfirmedError) Error() string {
	return fmt.Sprintf("the store was restored, and %s may have a newer map of %q: "+
		"the bucket is left alone until those nodes answer, or until you run %s",
		strings.Join(e.Nodes, ", "), e.Bucket, advice.StoreUnconfirmed(e.Bucket, e.Nodes).Command)
}

// ExchangedNodesError means that the manager refuses to change a bucket, because KV engines have
// swapped addresses. rebalance.Cluster.EditNodes corrects that.
type ExchangedNodesError struct {
	Bucket string
	// Addrs has the address at which each affected node was actually found, by node name. The
	// address is empty for a node that was not found anywhere.
	Addrs map[string]string
}

func (e *ExchangedNodesError) Error() string {
	return fmt.Sprintf("the addresses of %s are wrong: they lead to another node's copies of %q; the bucket is left alone until you run %s",
		advice.And(slices.Sorted(maps.Keys(e.Addrs))), e.Bucket, advice.Exchanged(e.Addrs).Command)
}
