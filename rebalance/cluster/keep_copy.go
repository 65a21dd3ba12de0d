package cluster

import (
	"errors"
	"time"
)

// CopyChoice names the copies to keep, for rebalance.Cluster.KeepCopy. Since 0.9.
type CopyChoice struct {
	// Node has the copies to keep.
	Node string `json:"node"`
	// VBuckets must not be empty.
	VBuckets []uint16 `json:"vbuckets"`
	// Confirm accepts that the other copies are replaced.
	Confirm bool `json:"confirm,omitempty"`
	// AllowLoss accepts that the copy to keep loses its unreadable documents, and that copies which
	// have left the chain are given up, although they may be right. Since 1.0.
	AllowLoss bool `json:"allow_loss,omitempty"`
}

// DeletedDocuments describes the unreadable documents that were deleted because of
// [CopyChoice].AllowLoss. Since 1.1.
type DeletedDocuments struct {
	Bucket string `json:"bucket"`
	// Node has the copies that were kept.
	Node      string `json:"node"`
	Documents int    `json:"documents"`
	// Machine and Folder say where the keys were saved, as in [SavedChanges].
	Machine string `json:"machine"`
	Folder  string `json:"folder"`
	// Keys has the path of each file in Folder, by the SCOPE.COLLECTION whose keys it lists.
	Keys map[string]string `json:"keys"`
	// Copies are the saved copies that may have the documents, newest first.
	Copies []SavedChanges `json:"copies,omitempty"`
	At     time.Time      `json:"at"`
}

// ErrCopiesInDoubt means that a step was refused, because it could replace a good copy with a bad
// one. rebalance.Cluster.KeepCopy ends the doubt. Since 1.0.
var ErrCopiesInDoubt = errors.New("copies differ or are unreadable")

// ErrChoiceNotConfirmed means that [CopyChoice].Confirm is not set. The error that wraps it says
// what would happen.
var ErrChoiceNotConfirmed = errors.New("this needs confirmation")

// ErrNotInSync means that the chosen copy could not be shown to have all changes of its active.
var ErrNotInSync = errors.New("may not be in sync")
