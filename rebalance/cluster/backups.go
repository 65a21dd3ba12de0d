package cluster

import (
	"encoding/json"
	"fmt"
	"time"
)

// BackupAttempt is what a backup command reports to the manager about one bucket.
type BackupAttempt struct {
	// Complete marks a successful backup: it holds the UUID of the bucket whose documents were
	// saved. It is empty if the backup has failed.
	Complete string `json:"complete,omitempty"`
	// Error says what went wrong. It is required unless Complete is set.
	Error string `json:"error,omitempty"`
}

// BackupStatus is what backup commands have reported about a bucket. The times come from the
// manager's clock.
type BackupStatus struct {
	// Completed is when the last complete backup ended; zero if there was none.
	Completed time.Time `json:"completed,omitzero"`
	// Failed and Error are the time and the error of the last attempt, if that attempt failed.
	Failed time.Time `json:"failed,omitzero"`
	Error  string    `json:"error,omitempty"`
}

// Restoring marks a cluster into which another cluster's backup has been partly restored. A restore
// of a whole cluster is normally refused if the cluster has documents. The mark allows the same
// restore to be repeated, although its first attempt has left documents there.
type Restoring struct {
	// From is the UUID of the cluster that was backed up; empty if no restore is unfinished.
	From string `json:"from,omitempty"`
	// Folder is the absolute path of the folder with the backups that are being restored. The path
	// is on the machine that ran the restore. It may be empty.
	Folder string `json:"folder,omitempty"`
	// Buckets lists the buckets whose restore has failed. It is only set once everything else has
	// been restored.
	Buckets []string `json:"buckets,omitempty"`
}

// SavedUsers are the accounts in a backup of the store.
type SavedUsers struct {
	// Accounts is the value of the store's "users" key, which maps user names to roles
	// and password hashes.
	Accounts json.RawMessage `json:"accounts"`
}

// Format prints only the size of Accounts, for every verb, so that no password hash is revealed.
func (u SavedUsers) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "%d bytes of accounts", len(u.Accounts))
}
