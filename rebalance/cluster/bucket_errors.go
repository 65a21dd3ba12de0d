package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// ErrNoPublishedMap means that neither the store nor any node has a map of the bucket.
var ErrNoPublishedMap = errors.New("no node has a map of the bucket")

// AdoptIncompleteError means that a bucket was not adopted because a node that may have a newer map
// does not answer.
type AdoptIncompleteError struct {
	Bucket string
	Nodes  []string
	// Without lists the nodes that the caller chose to ignore, with rebalance.AdoptWithout. They
	// are not included in Nodes, which lists the remaining nodes that did not respond.
	Without []string
}

func (e *AdoptIncompleteError) Error() string {
	return fmt.Sprintf("%s may have a newer map of %q and does not answer: wait for it or, if it is gone for good, run %s",
		strings.Join(e.Nodes, ", "), e.Bucket, advice.StoreUnconfirmed(e.Bucket, slices.Concat(e.Without, e.Nodes)).Command)
}

// DocumentsLostError means that a bucket was not flushed or deleted, because the caller did not
// confirm the loss with rebalance.DiscardDocuments.
type DocumentsLostError struct {
	Bucket string
	// Deleted means that the bucket would be deleted, and not just its documents.
	Deleted bool
	// Documents is the number of documents. Uncounted is the number of vbuckets left out of that
	// count, because their nodes do not answer.
	Documents uint64
	Uncounted int
}

func (e *DocumentsLostError) Error() string {
	activity := "flushing"
	if e.Deleted {
		activity = "deleting"
	}
	text := fmt.Sprintf("%s bucket %q deletes %d documents for good", activity, e.Bucket, e.Documents)
	if e.Uncounted > 0 {
		text += fmt.Sprintf(", and those of %d vbuckets whose nodes do not answer", e.Uncounted)
	}
	return text
}

// BucketSizeError means that a node already has a bucket of the same name, but with the wrong
// number of vbuckets.
type BucketSizeError struct {
	Bucket string
	// Has is the number of vbuckets on the node, and Needed the number that this cluster needs.
	Has, Needed int
	// Documents means that the bucket on the node is known to contain documents. With the right
	// number of vbuckets, the cluster could have taken over that bucket and its documents.
	Documents bool
}

func (e *BucketSizeError) Error() string {
	if e.Documents {
		return fmt.Sprintf("its bucket %q has documents in %d vbuckets, not %d: create the bucket with %d",
			e.Bucket, e.Has, e.Needed, e.Has)
	}
	return fmt.Sprintf("its bucket %q has %d vbuckets, but %d are needed: "+
		"delete the bucket there if nobody needs its data, or leave the node out",
		e.Bucket, e.Has, e.Needed)
}

// BucketStateError means that a node has a bucket that cannot be used, for example
// because it is paused.
type BucketStateError struct {
	Bucket string
	// State is as the node reports it.
	State string
}

func (e *BucketStateError) Error() string {
	return fmt.Sprintf("bucket %q is %s on the node", e.Bucket, e.State)
}

// BucketTakenError means that a node already has the bucket, and that another manager publishes the
// bucket's map. This manager leaves the bucket alone, because two managers with different stores
// would undo each other's work.
//
// A manager that has lost its store gets this error too, because it no longer recognises its own
// bucket.
type BucketTakenError struct {
	Bucket, Node string
	// UUID is the bucket's UUID on that node.
	UUID string
	// Cluster is the name of the cluster that owns the node, empty if there is none.
	Cluster string
	// Taken has the details of the cluster that owns the node. It is nil if the node's engine
	// reports no owner.
	Taken *NodeTakenError
}

func (e *BucketTakenError) Error() string {
	text := fmt.Sprintf("bucket %q is on node %s already and belongs to another manager, or to another store (uuid %s)",
		e.Bucket, e.Node, e.UUID)
	if e.Cluster != "" {
		text += fmt.Sprintf(": it is part of the cluster %q; if this manager has lost its store: %s",
			e.Cluster, advice.BucketTaken(e.Bucket).Command)
	}
	return text
}

// namedNode returns the node that the error's text names; see [namesNode].
func (e *BucketTakenError) namedNode() string { return e.Node }

// Unwrap returns the *[NodeTakenError], if the engine reports which cluster it belongs to.
func (e *BucketTakenError) Unwrap() error {
	if e.Taken == nil {
		return nil
	}
	return e.Taken
}

// SeparateBucketsError means that buckets of the same name cannot be merged: some nodes have served
// the bucket standalone and have their own documents in it. None of the buckets is changed.
type SeparateBucketsError struct {
	Bucket string
	// Nodes are the nodes that have their own documents.
	Nodes []string
	// Exists is true if the cluster already has a bucket of this name on other nodes. If it is
	// false, the conflict is only among the listed nodes.
	Exists bool
}

func (e *SeparateBucketsError) Error() string {
	if e.Exists {
		return fmt.Sprintf("the cluster has a bucket %q, and %s has served a standalone bucket of the same name: "+
			"copy its documents and start the node with an empty --data, or leave the node out", e.Bucket, strings.Join(e.Nodes, ", "))
	}
	return fmt.Sprintf("%s have each served a separate bucket %q without a manager: "+
		"copy the documents to one of them and start the others with an empty --data, or leave the others out", strings.Join(e.Nodes,
		" and "), e.Bucket)
}

// NoSuchVBucketError means that a bucket has no vbucket with this number.
type NoSuchVBucketError struct {
	Bucket   string
	VB       uint16
	VBuckets int
}

func (e *NoSuchVBucketError) Error() string {
	return fmt.Sprintf("bucket %q has no vb %d: they are numbered from 0 to %d", e.Bucket, e.VB, e.VBuckets-1)
}

// NoConflictError means that a request to choose between conflicting copies of a vbucket was
// refused. Either the vbucket's copies don't conflict, or the chosen node holds none of those that
// do.
type NoConflictError struct {
	Bucket string
	VB     uint16
	Node   string
	// Held is set if the janitor is leaving the vbucket unchanged because it can't repair it
	// safely. It gives the janitor's reason, and is nil otherwise.
	Held error
}

func (e *NoConflictError) Error() string {
	text := fmt.Sprintf("vb %d of %q has no conflict that involves the copy on %s", e.VB, e.Bucket, e.Node)
	if e.Held != nil {
		text += ": " + e.Held.Error()
	}
	return text
}

func (e *NoConflictError) Unwrap() error { return e.Held }
