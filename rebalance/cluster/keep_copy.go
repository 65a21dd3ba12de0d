package cluster

import (
	"errors"
	"time"
)

// CopyChoice names the copies to keep, for rebalance.Cluster.KeepCopy. Since 0.9.
type CopyChoice struct {
	// Node is the node whose copies are to be kept.
	Node string `json:"node"`
	// VBuckets lists the vbuckets to which the choice applies. It must not be empty.
	VBuckets []uint16 `json:"vbuckets"`
	// Confirm accepts that the other copies of these vbuckets are deleted, and rebuilt from the
	// chosen ones.
	Confirm bool `json:"confirm,omitempty"`
	// AllowLoss accepts two kinds of data loss. First, if a chosen copy has unreadable documents,
	// those documents are deleted. Second, a copy that is no longer in the vbucket's chain is given
	// up, even if it may be the one with the correct documents. Since 1.0.
	AllowLoss bool `json:"allow_loss,omitempty"`
}

// DeletedDocuments describes the unreadable documents that were deleted because of
// [CopyChoice].AllowLoss. Since 1.1.
type DeletedDocuments struct {
	Bucket string `json:"bucket"`
	// Node is the node whose copies were kept, and from which the documents were deleted.
	Node      string `json:"node"`
	Documents int    `json:"documents"`
	// Machine and Folder say where the keys were saved, as in [SavedChanges].
	Machine string `json:"machine"`
	Folder  string `json:"folder"`
	// Keys lists the files in Folder that have the keys of the deleted documents. There is one file
	// for each collection. The map's key is the collection's name, as SCOPE.COLLECTION, and its
	// value is the path of the file.
	Keys map[string]string `json:"keys"`
	// Copies lists saved copies from which the deleted documents could perhaps be restored, newest
	// first.
	Copies []SavedChanges `json:"copies,omitempty"`
	At     time.Time      `json:"at"`
}

// ErrCopiesInDoubt means that a step was refused because the copies of a vbucket differ or are
// unreadable, and the step could replace a good copy with a bad one. To resolve that, choose the
// right copy with rebalance.Cluster.KeepCopy. Since 1.0.
var ErrCopiesInDoubt = errors.New("copies differ or are unreadable")

// ErrChoiceNotConfirmed means that [CopyChoice].Confirm is not set. The error that wraps it says
// what would happen.
var ErrChoiceNotConfirmed = errors.New("this needs confirmation")

// ErrNotInSync means that rebalance.Cluster.KeepCopy was refused, because the manager could not
// confirm that a replica has all the changes of its active. The replica in question may be the copy
// that was chosen to be kept, or any other replica of the same vbucket.
var ErrNotInSync = errors.New("may not be in sync")
