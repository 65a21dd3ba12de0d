package problems

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file reports on backups, and on what a restore has left undone.

// backupTooOld is the threshold of the alert ShearpinBackupTooOld. At that age, one nightly backup
// has been missed.
const backupTooOld = 36 * time.Hour

// ofBackups says when each bucket was last backed up, and what has gone wrong since.
func ofBackups(buckets []cluster.BucketStatus, now time.Time) (all List) {
	if len(buckets) > 0 && !slices.ContainsFunc(buckets, func(b cluster.BucketStatus) bool { return b.Backup != cluster.BackupStatus{} }) {
		return List{Note(cluster.ProblemBackup, "no backup has been made yet")}
	}
	for _, b := range buckets {
		status := b.Backup
		p := Note(cluster.ProblemBackup, "%s was last backed up at %s", b.Name, printable.Stamp(status.Completed))
		switch {
		case status.Retired:
			p = Warning(cluster.ProblemBackup,
				"%s has no backup any more: its backups are on the machine of %s, which has left the cluster",
				b.Name, printable.Line(status.Node))
		case status.Completed.IsZero():
			p = Note(cluster.ProblemBackup, "%s has no backup yet", b.Name)
		case now.Sub(status.Completed) > backupTooOld:
			p = Warning(cluster.ProblemBackup, "%s, more than %.0f hours ago", p.Text, backupTooOld.Hours())
		}
		if status.Copied {
			p.Text += ", and copied off its machine"
		}
		if status.Error != "" {
			p = Warning(cluster.ProblemBackup, "%s; the last attempt failed at %s: %s",
				p.Text, printable.Stamp(status.Failed), printable.Line(status.Error))
		}
		all = append(all, p.in(b.Name))
	}
	return all
}

// ofRestoring reports a restore of the cluster that is unfinished.
func ofRestoring(mark cluster.Restoring) List {
	if mark.From == "" {
		return nil
	}
	lacks := "documents and users may be missing"
	if len(mark.Buckets) > 0 {
		lacks = "documents may be missing in " + advice.And(mark.Buckets)
	}
	p := Critical(cluster.ProblemRestoring, "a restore of the cluster is unfinished, so %s", lacks)
	p = p.advising(advice.Restoring(mark.Folder, mark.From))
	p.Text = printable.Line(p.Text)
	return List{p}
}

// ofUnknownBuckets reports the buckets that the nodes have and the store lacks.
func ofUnknownBuckets(s cluster.Status) (all List) {
	for _, b := range s.UnknownBuckets {
		way := advice.UnknownBucket(b.Name, b.Nodes)
		p := Warning(cluster.ProblemUnknownBucket, "%s", way).in(b.Name).preventing(cluster.Healthy)
		p.Remedies, p.quotesRemedies = Remedies(p.Kind, way), true
		all = append(all, p)
	}
	return all
}
