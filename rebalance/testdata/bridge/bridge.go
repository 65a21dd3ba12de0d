// Package bridge gives test/sim/faults the internal parts that it drives: the table of bucket
// settings, backups and DCP streams. Only a package under rebalance may import those. It is in
// testdata because it is no part of the API.
package bridge

import (
	"context"
	"net"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

type (
	// Setting is one setting of a bucket.
	Setting = settings.Setting
	// Nodes says how to reach a bucket.
	Nodes = route.Options
	// Source selects documents in a folder of backups.
	Source = backup.Source
)

// backupTimeout is how long one step of a backup or restore may keep failing.
const backupTimeout = 20 * time.Second

// Settings returns all settings of a kind of bucket.
func Settings(kind cluster.BucketKind) []Setting { return settings.Table(kind) }

// MaxTTL returns a bucket's maximum TTL, or 0 if there is none.
func MaxTTL(b cluster.BucketSettings) time.Duration { return settings.MaxTTL(b) }

// TombstoneAge returns how long a bucket keeps tombstones. It is negative if they last for ever.
func TombstoneAge(b cluster.BucketConfig) time.Duration { return settings.TombstoneAge(b) }

// NewStreamReader returns a reader for a DCP connection to a producer.
func NewStreamReader(conn net.Conn) *vbstream.Reader { return vbstream.NewReader(conn) }

// Backup does the work of "shearpin backup create".
func Backup(ctx context.Context, from *Nodes, folder string) error {
	_, err := backup.Create(ctx, backup.Access{Nodes: from, Timeout: backupTimeout}, folder, backup.Schedule{}, nil)
	return err
}

// Restore does the work of "shearpin backup restore --overwrite".
func Restore(ctx context.Context, from Source, to *Nodes) error {
	_, err := backup.Restore(ctx, from, backup.Access{Nodes: to, Timeout: backupTimeout}, backup.Policy{Overwrite: true}, nil)
	return err
}
