package cluster

import "errors"

// CopyChoice names the copies to keep, for rebalance.Cluster.KeepCopy. Since 0.9.
type CopyChoice struct {
	// Node has the copies to keep.
	Node string `json:"node"`
	// VBuckets must not be empty.
	VBuckets []uint16 `json:"vbuckets"`
	// Confirm accepts that the other copies are replaced.
	Confirm bool `json:"confirm,omitempty"`
}

// ErrChoiceNotConfirmed means that [CopyChoice].Confirm is not set. The error that wraps it says
// what would happen.
var ErrChoiceNotConfirmed = errors.New("this needs confirmation")

// ErrNotInSync means that the chosen copy could not be shown to have all changes of its active.
var ErrNotInSync = errors.New("may not be in sync")
