package rebalance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// maxBackupError bounds the stored text of an error, in bytes.
const maxBackupError = 300

// RecordBackup notes an attempt to back up a bucket, for [BucketStatus].Backup and the metrics. It fails with an error that wraps
// store.ErrNotFound if there is no such bucket.
func (c *Cluster) RecordBackup(ctx context.Context, bucket string, attempt cluster.BackupAttempt) error {
	return c.do(ctx, func(ctx context.Context) error { return c.recordBackup(ctx, bucket, attempt) })
}

func (c *Cluster) recordBackup(ctx context.Context, bucket string, attempt cluster.BackupAttempt) error {
	doc, err := c.buckets.Get(ctx, bucket)
	switch {
	case err != nil:
		return err
	case attempt == cluster.BackupAttempt{}:
		return fmt.Errorf("%w: a backup is either complete or has an error", ErrInvalidSetting)
	case attempt.Complete != "" && attempt.Complete != doc.UUID:
		return fmt.Errorf("%w: the backup is of another bucket named %q", ErrInvalidSetting, bucket)
	case len(attempt.Error) > maxBackupError:
		attempt.Error = strings.ToValidUTF8(attempt.Error[:maxBackupError], "") + "…"
	}
	docs, err := c.buckets.List(ctx)
	if err == nil {
		err = c.members.RecordBackup(ctx, docs, doc.UUID, attempt)
	}
	return err
}

// SetRestoring sets [Status].Restoring for a week. The zero value clears it.
func (c *Cluster) SetRestoring(ctx context.Context, mark cluster.Restoring) error {
	const maxUUID, maxPath = 64, 4096
	if len(mark.Folder) > maxPath {
		return fmt.Errorf("%w: the path of a folder has at most %d bytes", ErrInvalidSetting, maxPath)
	}
	if len(mark.From) > maxUUID {
		return fmt.Errorf("%w: the UUID of a cluster has at most %d bytes", ErrInvalidSetting, maxUUID)
	}
	for _, name := range mark.Buckets {
		if err := kv.CheckBucketName(name); err != nil {
			return fmt.Errorf("%w: %w", ErrInvalidSetting, err)
		}
	}
	mark.Buckets = slices.Clone(mark.Buckets)
	return c.do(ctx, func(ctx context.Context) error {
		return c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Restoring, doc.RestoreBegan = mark, time.Now().UTC()
			return nil
		})
	})
}

// RestoreUsers adds the accounts of a backup with their old passwords. It replaces users of the same names, and keeps all others. Otherwise it is like
// [Cluster.AddUser].
func (c *Cluster) RestoreUsers(ctx context.Context, saved cluster.SavedUsers) error {
	return c.do(ctx, func(ctx context.Context) error { return c.users.Restore(ctx, deep.Copy(saved)) })
}
