package wire

import "time"

// Arm tells an agent whether the other nodes could fail its node over automatically. If so, the
// agent fences the node when it is cut off from them: it sets the node's actives to dead. An order
// without buckets disarms the fence.
type Arm struct {
	// Buckets are the buckets in which the node could be failed over.
	Buckets []string `json:"buckets,omitempty"`
	// Nodes are the nodes from which a majority would have to be formed. They may include the
	// agent's own.
	Nodes []DirectoryNode `json:"nodes,omitempty"`
	// After is how long the node must have been down before it is failed over.
	After time.Duration `json:"after,omitempty"`
	// Pause is how much longer failovers are ruled out by a maintenance window. The window ends by
	// itself, and an agent that is cut off by then would not hear of that.
	Pause time.Duration `json:"pause,omitempty"`
	// Revision orders the orders of one leader, because a delayed one must not replace a later one.
	Revision uint64 `json:"revision,omitempty"`
}

// Lift tells an agent what has become of the actives that it has fenced in a bucket. The copies of
// vbuckets that are in neither list stay fenced.
type Lift struct {
	// Active lists the vbuckets whose copies are to be active again.
	Active []uint16 `json:"active,omitempty"`
	// Replaced lists the vbuckets that other nodes have taken over. Their copies stay dead.
	Replaced []uint16 `json:"replaced,omitempty"`
}
