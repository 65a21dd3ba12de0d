package trouble

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// backupTooOld is the threshold of the alert ShearpinBackupTooOld. At that age, one nightly backup
// has been missed.
const backupTooOld = 36 * time.Hour

// Backups says when each bucket was last backed up, and what has gone wrong since.
func Backups(buckets []cluster.BucketStatus, now time.Time) (found []Finding) {
	if len(buckets) > 0 && !slices.ContainsFunc(buckets, func(b cluster.BucketStatus) bool { return b.Backup != cluster.BackupStatus{} }) {
		return []Finding{findingf(Note, "no backup has been made yet")}
	}
	for _, b := range buckets {
		status := b.Backup
		f := findingf(Note, "%s was last backed up at %s", b.Name, Stamp(status.Completed))
		if status.Completed.IsZero() {
			f = findingf(Note, "%s has no backup yet", b.Name)
		} else if now.Sub(status.Completed) > backupTooOld {
			f = findingf(Warning, "%s, more than %.0f hours ago", f.Text, backupTooOld.Hours())
		}
		if status.Error != "" {
			f = findingf(Warning, "%s; the last attempt failed at %s: %s", f.Text, Stamp(status.Failed), printable.Line(status.Error))
		}
		found = append(found, f)
	}
	return found
}

// Restoring returns a [Finding] if a restore of the cluster is unfinished. The finding includes the
// command that continues the restore.
func Restoring(mark cluster.Restoring) []Finding {
	if mark.From == "" {
		return nil
	}
	lacks := "documents and users may be missing"
	if len(mark.Buckets) > 0 {
		lacks = "documents may be missing in " + advice.And(mark.Buckets)
	}
	return []Finding{findingf(Critical, "a restore of the cluster is unfinished, so %s. %s",
		lacks, printable.Line(advice.Restoring(mark.Folder, mark.From).String()))}
}
