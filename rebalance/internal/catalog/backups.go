package catalog

import (
	"cmp"
	"context"
	"maps"
	"net"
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
		status, now := doc.Backups[uuid], time.Now().UTC()
		if attempt.Complete != "" {
			status = cluster.BackupStatus{Completed: now, Node: attempt.Node, Copied: attempt.Copied, LastCopied: status.LastCopied}
			if attempt.Copied {
				status.LastCopied = now
			}
			attempt.Error = cmp.Or(attempt.Error, missingCopy(status.LastCopied, now))
		}
		status.Failed, status.Error = time.Time{}, attempt.Error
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

// A backup that isn't copied off its machine is an error while the last copy's age is between these
// bounds. Before that, it may be an extra backup between two nights. After that, the operator has
// been told for long enough, and must have chosen to do without copies.
const (
	copyOverdue   = 36 * time.Hour
	copyAbandoned = 30 * 24 * time.Hour
)

// missingCopy returns the error of a complete backup if copying has stopped, or else "". The backup
// command can't notice that itself: a machine that has taken the timer over from a lost one simply
// has no copy command.
func missingCopy(lastCopied, now time.Time) string {
	if clocks.IsWithin(copyOverdue, lastCopied, now) || !clocks.IsWithin(copyAbandoned, lastCopied, now) {
		return ""
	}
	return "the backup was not copied off its machine, and none has been since " + lastCopied.Format(time.DateOnly) +
		": set SHEARPIN_BACKUP_COPY on the machine that now makes the backups"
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

// retireBackups stops counting the backups that are only on machines without a member. The argument
// before has the members before the last edit.
func (d *ClusterDocument) retireBackups(before []cluster.Member) {
	for uuid, status := range d.Backups {
		isOwner := func(m cluster.Member) bool { return m.Name == status.Node }
		if status.Node == "" || status.Copied || status.Retired || slices.ContainsFunc(d.Members, isOwner) {
			continue
		}
		heir := -1
		if at := slices.IndexFunc(before, isOwner); at >= 0 {
			heir = slices.IndexFunc(d.Members, func(m cluster.Member) bool { return hostOf(m.Addr) == hostOf(before[at].Addr) })
		}
		switch {
		case heir >= 0:
			status.Node = d.Members[heir].Name
		case !status.LastCopied.IsZero(): // an earlier backup has been copied off its machine
			status.Completed, status.Node, status.Copied = status.LastCopied, "", true
		default:
			status.Completed, status.Retired = time.Time{}, true
		}
		d.Backups = maps.Clone(d.Backups) // documents share their maps
		d.Backups[uuid] = status
	}
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr) // the members' addresses were checked
	return host
}
