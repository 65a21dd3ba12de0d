package cluster

import (
	"encoding/json"
	"fmt"
	"time"
)

// BackupAttempt is what a backup command reports to the manager about one bucket.
type BackupAttempt struct {
	// Complete is set if the backup has succeeded, and empty if it has failed. Its value is the
	// UUID of the bucket that was backed up.
	Complete string `json:"complete,omitempty"`
	// Error says what went wrong. It is required unless Complete is set.
	Error string `json:"error,omitempty"`
	// Node is a node on the machine that has the complete backup, if that machine has one. Copied
	// means that the backup was also copied off the machine.
	Node   string `json:"node,omitempty"`
	Copied bool   `json:"copied,omitempty"`
}

// BackupStatus is what backup commands have reported about a bucket. The times come from the
// manager's clock.
type BackupStatus struct {
	// Completed is when the last complete backup ended; zero if there was none.
	Completed time.Time `json:"completed,omitzero"`
	// Failed and Error are the time and the error of the last attempt, if that attempt failed.
	Failed time.Time `json:"failed,omitzero"`
	Error  string    `json:"error,omitempty"`
	// Node and Copied describe the last complete backup, as in [BackupAttempt].
	Node   string `json:"node,omitempty"`
	Copied bool   `json:"copied,omitempty"`
	// LastCopied is when the last backup that was copied ended; zero if there was none.
	LastCopied time.Time `json:"last_copied,omitzero"`
	// Retired means that the backups no longer count, because they weren't copied, and the machine
	// of Node has left the cluster. Completed is then zero.
	Retired bool `json:"retired,omitempty"`
}

// Restoring records that the restore of another cluster's backup into this cluster is unfinished.
// Normally a whole cluster can only be restored into a cluster without documents. This record lets
// an interrupted restore be run again, although its first attempt has already written documents.
type Restoring struct {
	// From is the UUID of the cluster that was backed up; empty if no restore is unfinished.
	From string `json:"from,omitempty"`
	// Folder is the absolute path of the folder with the backups that are being restored. The path
	// is on the machine that ran the restore. It may be empty.
	Folder string `json:"folder,omitempty"`
	// Buckets lists the buckets that could not be restored. It stays empty until the restore has
	// finished everything but these buckets.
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
