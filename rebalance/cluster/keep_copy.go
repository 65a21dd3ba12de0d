package cluster

import (
	"errors"
	"time"
)

// CopyChoice names the copies to keep, for rebalance.Cluster.KeepCopy.
type CopyChoice struct {
	// Node is the node whose copies are to be kept.
	Node string `json:"node"`
	// VBuckets lists the vbuckets to which the choice applies. It must not be empty.
	VBuckets []uint16 `json:"vbuckets"`
	// Confirm must be set for the choice to be carried out. It accepts that the other nodes' copies
	// of these vbuckets will be deleted, and rebuilt from the chosen copies.
	Confirm bool `json:"confirm,omitempty"`
	// AllowLoss lets rebalance.Cluster.KeepCopy proceed even if it may lose data in one of these
	// ways:
	//   - The copy to keep has unreadable documents, which will be deleted.
	//   - The correct documents may be on a node that has left the vbucket's chain. That node's
	//     copy won't be used.
	AllowLoss bool `json:"allow_loss,omitempty"`
}

// DeletedDocuments describes documents that were deleted because they couldn't be read from disk.
// That happens when an operator chooses to keep a damaged copy, and sets [CopyChoice].AllowLoss.
type DeletedDocuments struct {
	Bucket string `json:"bucket"`
	// Node is the node whose copies were kept, and from which the documents were deleted.
	Node      string `json:"node"`
	Documents int    `json:"documents"`
	// Machine and Folder are the host and the folder in which the keys of the deleted documents
	// were saved. See [SavedChanges] for which host that is.
	Machine string `json:"machine"`
	Folder  string `json:"folder"`
	// Keys maps each collection, named as SCOPE.COLLECTION, to the path of a file in Folder. That
	// file lists the keys of the documents that were deleted from the collection.
	Keys map[string]string `json:"keys"`
	// Copies lists backups of vbucket copies that may still contain the deleted documents, newest
	// first.
	Copies []SavedChanges `json:"copies,omitempty"`
	At     time.Time      `json:"at"`
}

// ErrWrongCopy means that a vbucket got no new active, because the copies that could take over are
// known to be damaged, are on nodes whose clocks are wrong, or may have got early expiries from a
// slow clock. A failover with [FailoverRequest].AllowUnsafe promotes one of them anyway.
var ErrWrongCopy = errors.New("such a copy is not made active")

// ErrCopiesInDoubt means that a step was refused because the copies of a vbucket differ or are
// unreadable, and the step could replace a good copy with a bad one. To resolve that, choose the
// right copy with rebalance.Cluster.KeepCopy.
var ErrCopiesInDoubt = errors.New("copies differ or are unreadable")

// ErrChoiceNotConfirmed means that [CopyChoice].Confirm is not set. The error that wraps it says
// what would happen.
var ErrChoiceNotConfirmed = errors.New("this needs confirmation")

// ErrNotInSync means that rebalance.Cluster.KeepCopy was refused, because the manager could not
// confirm that a replica has caught up with its active. The replica may be the copy to keep, or one
// that KeepCopy would replace.
var ErrNotInSync = errors.New("may not be in sync")
