package catalog

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/store"
)

// restoreRetention is how long an interrupted restore may be repeated, as an exception to the rule
// that a restore needs empty buckets. After that time, the buckets' documents probably come from
// applications rather than from the first attempt.
const restoreRetention = 7 * 24 * time.Hour

// UnfinishedRestore returns the marker of an unfinished restore, unless the marker has expired.
func (d *ClusterDocument) UnfinishedRestore(now time.Time) (mark cluster.Restoring) {
	if clocks.IsWithin(restoreRetention, d.RestoreBegan, now) {
		mark = cluster.Restoring{From: d.Restoring.From, Folder: d.Restoring.Folder, Buckets: slices.Clone(d.Restoring.Buckets)}
	}
	return mark
}

// RecordBackup records an attempt to back up the bucket identified by uuid, and drops the backup
// status of buckets that are not in docs.
func (ms *Members) RecordBackup(ctx context.Context, docs []store.BucketDoc, uuid string, attempt cluster.BackupAttempt) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		status, now := cluster.BackupStatus{Completed: doc.Backups[uuid].Completed, Error: attempt.Error}, time.Now().UTC()
		if attempt.Complete != "" {
			status.Completed = now
		}
		if attempt.Error != "" {
			status.Failed = now
		}
		all := map[string]cluster.BackupStatus{uuid: status}
		for _, other := range docs {
			if was, ok := doc.Backups[other.UUID]; ok && other.UUID != uuid {
				all[other.UUID] = was
			}
		}
		doc.Backups = all
		return nil
	})
}

// ForgetBackups drops the backup status of the buckets that are not among docs.
func (ms *Members) ForgetBackups(ctx context.Context, docs []store.BucketDoc) error {
	gone := func(uuid string) bool {
		return !slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return doc.UUID == uuid })
	}
	if !slices.ContainsFunc(slices.Sorted(maps.Keys(ms.Latest().Backups)), gone) {
		return nil
	}
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		doc.Backups = maps.Clone(doc.Backups)
		maps.DeleteFunc(doc.Backups, func(uuid string, _ cluster.BackupStatus) bool { return gone(uuid) })
		return nil
	})
}
