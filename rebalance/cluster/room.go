package cluster

import (
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// NodeRoom reports whether a node has room for the copies that a rebalance would give it: how much
// more of a resource the node will use, and how much it has left.
type NodeRoom struct {
	Node     string       `json:"node"`
	Resource NodeResource `json:"resource"`
	// Bucket is the bucket whose memory quota the numbers refer to. It is empty for disk space,
	// which all buckets share.
	Bucket  string      `json:"bucket,omitempty"`
	Verdict RoomVerdict `json:"verdict"`
	// Needs is how many more bytes the node will use, and Left is how many bytes it has free. Left
	// means nothing if the verdict is [RoomUnknown].
	Needs uint64 `json:"needs_bytes"`
	Left  uint64 `json:"left_bytes"`
	// Evicts estimates how many documents this node will delete to make room for the new copies. It
	// only applies to ephemeral buckets with the [AutoDelete] policy.
	Evicts uint64 `json:"evicts,omitempty"`
}

// NodeResource is a resource that a node may run out of.
type NodeResource string

// The resources.
const (
	MemoryResource NodeResource = "memory"
	DiskResource   NodeResource = "disk"
)

// RoomVerdict says whether a node has room.
type RoomVerdict string

// The verdicts.
const (
	// RoomEnough means that everything fits.
	RoomEnough RoomVerdict = "fits"
	// RoomEjects means that everything fits, but not all of it in memory: the node ejects
	// documents, and reads them back from disk on demand. A cache bucket loses the ejected
	// documents.
	RoomEjects RoomVerdict = "ejects"
	// RoomShort means that the node has too little room, so the copies cannot be built.
	RoomShort RoomVerdict = "short"
	// RoomUnknown means that a node does not answer, or does not report its free space. A node with
	// a real engine needs an agent to report free space.
	RoomUnknown RoomVerdict = "unknown"
)

// String describes the verdict in a sentence.
func (r NodeRoom) String() string {
	what := "on disk"
	if r.Resource == MemoryResource {
		what = fmt.Sprintf("of memory for %q", r.Bucket)
	}
	needs, left := printable.Size(r.Needs), printable.Size(r.Left)
	switch r.Verdict {
	case RoomShort:
		return fmt.Sprintf("%s lacks %s %s: it needs %s more and has %s left", r.Node, printable.Size(r.Needs-r.Left), what, needs, left)
	case RoomEjects:
		if r.Evicts > 0 {
			return fmt.Sprintf("%s will evict about %d documents from the cache %q: it will receive %s more and has %s left",
				r.Node, r.Evicts, r.Bucket, needs, left)
		}
		return fmt.Sprintf("%s will not keep all documents of %q in memory: it will receive %s more and has %s left",
			r.Node, r.Bucket, needs, left)
	case RoomUnknown:
		return fmt.Sprintf("%s needs %s more %s; its free space is unknown", r.Node, needs, what)
	}
	return fmt.Sprintf("%s needs %s more %s and has %s left", r.Node, needs, what, left)
}

// NoRoomError means that a rebalance was refused, because nodes have too little memory or disk for
// the copies that they would get. Nothing has changed. [Request].Force starts the rebalance anyway.
type NoRoomError struct {
	// Short has an entry for each node that has too little room. The verdict of every entry is
	// [RoomShort], and there is at least one entry.
	Short []NodeRoom
}

func (e *NoRoomError) Error() string {
	texts := make([]string, len(e.Short))
	for i, room := range e.Short {
		texts[i] = room.String()
	}
	return strings.Join(texts, "; ") + "; add nodes, add memory or disk space, or force the rebalance"
}

// FullNodesError means that a failover of working nodes was refused. All nodes that could take over
// are full, and would reject writes that currently succeed. Nothing has changed.
// [FailoverRequest].Force overrides this check.
type FullNodesError struct {
	// Nodes are the working nodes that were to be failed over. Full are the full nodes that would
	// take over from them.
	Nodes []string
	Full  []NodeStatus
}

func (e *FullNodesError) Error() string {
	texts := make([]string, len(e.Full))
	for i, node := range e.Full {
		texts[i] = fmt.Sprintf("%s (%s)", node.Node, node.Reason)
	}
	return fmt.Sprintf("writes accepted by %s would go to full nodes, which refuse them: %s; make room there, or force the failover",
		strings.Join(e.Nodes, ", "), strings.Join(texts, ", "))
}
