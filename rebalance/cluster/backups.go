package cluster

import (
	"encoding/json"
	"fmt"
	"time"
)

// BackupAttempt is what a backup command reports to the manager about one bucket.
type BackupAttempt struct {
	// Complete is the UUID of the bucket if its documents were saved, and otherwise empty.
	Complete string `json:"complete,omitempty"`
	// Error says what went wrong. It is required unless Complete is set.
	Error string `json:"error,omitempty"`
}

// BackupStatus is what backup commands have reported about a bucket. The times are the manager's.
type BackupStatus struct {
	// Completed is when the last complete backup ended; zero if there was none.
	Completed time.Time `json:"completed,omitzero"`
	// Failed and Error describe the last attempt if that went wrong.
	Failed time.Time `json:"failed,omitzero"`
	Error  string    `json:"error,omitempty"`
}

// Restoring marks a cluster whose documents come from an unfinished restore of another cluster, so
// that the restore may be repeated.
type Restoring struct {
	// From is the UUID of the cluster that was backed up; empty if no restore is unfinished.
	From string `json:"from,omitempty"`
	// Folder is the absolute path of the backups, on the machine that ran the restore.
	// It may be empty.
	Folder string `json:"folder,omitempty"`
	// Buckets are those whose restore has failed. It is only set once everything else has been
	// restored.
	Buckets []string `json:"buckets,omitempty"`
}

// SavedUsers are the accounts in a backup of the store.
type SavedUsers struct {
	// Accounts is the value of the store's key users, which has the roles and password
	// hashes by name.
	Accounts json.RawMessage `json:"accounts"`
}

// Format prints none of the hashes, for every verb.
func (u SavedUsers) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "%d bytes of accounts", len(u.Accounts))
}
