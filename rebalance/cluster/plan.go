package cluster

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Plan describes a rebalance before it happens. To make a plan, call rebalance.Cluster.Plan. To
// execute it, set the Plan field of a [Request]: the rebalance then follows the plan exactly, or is
// refused if the plan no longer fits the cluster. A plan can be stored as JSON.
type Plan struct {
	// Version is 1. Other versions are refused.
	Version int `json:"version"`
	// Made is when the plan was created.
	Made time.Time `json:"made"`
	// Nodes are the nodes that should hold data afterwards, sorted by name.
	Nodes []PlannedNode `json:"nodes"`
	// Buckets are in the order in which they are moved.
	Buckets []BucketPlan `json:"buckets"`
	// Room says whether the nodes have enough memory and disk space for the copies that they will
	// receive. It leaves out nodes whose usage will not grow.
	Room []NodeRoom `json:"room,omitempty"`
	// Warning has a line for each bucket that will be left with too few copies, and says which
	// writes will fail.
	Warning string `json:"warning,omitempty"`
}

// PlannedNode describes a node as it was when the plan was made. Its address may change before the
// plan is executed.
type PlannedNode struct {
	Name  string `json:"name"`
	Group string `json:"group,omitempty"`
	// Weight is as in [Node].
	Weight int `json:"weight,omitempty"`
}

// BucketPlan describes what happens to one bucket.
type BucketPlan struct {
	Name string `json:"name"`
	UUID string `json:"uuid"`
	// Digest is a checksum of the bucket's map and its number of replicas at the time of planning.
	// A rebalance uses it to detect that the plan no longer fits.
	Digest string `json:"digest"`
	// Servers are the nodes that hold the bucket now.
	Servers []string `json:"servers"`
	// Target is the map after all moves.
	Target vbmap.Map `json:"target"`
	// Moves are sorted by vbucket. The order in which they start depends on how long each takes.
	Moves []PlannedMove `json:"moves"`
	// ByNode counts the copies on each node that holds the bucket now or afterwards.
	ByNode map[string]NodePlan `json:"by_node"`
	// Items counts the documents in the copies to be built, nil if a node did not answer. There is
	// no byte count, because nodes do not report the size of a vbucket.
	Items *uint64 `json:"items,omitempty"`
}

// MoveKind is what a move changes.
type MoveKind string

// The kinds of moves.
const (
	// MoveActive changes the active, and maybe replicas.
	MoveActive MoveKind = "active"
	// MoveReplicas changes only replicas.
	MoveReplicas MoveKind = "replicas"
	// MoveCreate creates an empty vbucket, because no copy is left anywhere.
	MoveCreate MoveKind = "create"
)

// PlannedMove is the move of one vbucket.
type PlannedMove struct {
	VB   uint16      `json:"vb"`
	Kind MoveKind    `json:"kind"`
	Old  vbmap.Chain `json:"old"`
	New  vbmap.Chain `json:"new"`
	// Items is the number of documents in the vbucket's active copy. It is nil if the active's node
	// did not answer.
	Items *uint64 `json:"items,omitempty"`
	// Files lists the nodes whose new copies are expected to be built by copying files. This is
	// only a forecast: the rebalance decides again when it reaches the bucket.
	Files []string `json:"files,omitempty"`
	// NoFiles says, by node, why a new copy is expected to be built over DCP although the bucket is
	// set to [CopyFiles].
	NoFiles map[string]string `json:"no_files,omitempty"`
}

// NodePlan counts one node's copies of a bucket's vbuckets, before and after a planned rebalance.
type NodePlan struct {
	ActivesBefore  int `json:"actives_before"`
	ActivesAfter   int `json:"actives_after"`
	ReplicasBefore int `json:"replicas_before"`
	ReplicasAfter  int `json:"replicas_after"`
	// Built counts new copies, Dropped the copies that will be deleted.
	Built   int `json:"built"`
	Dropped int `json:"dropped"`
}

// PlanChangedError means that the cluster has changed since the plan was made. Nothing
// has been moved.
type PlanChangedError struct {
	// Bucket is the bucket that changed. It is empty if the change concerns the nodes.
	Bucket string
	// What describes the change.
	What string
}

func (e *PlanChangedError) Error() string {
	if e.Bucket == "" {
		return "the plan no longer fits: " + e.What
	}
	return fmt.Sprintf("the plan no longer fits %q: %s", e.Bucket, e.What)
}
