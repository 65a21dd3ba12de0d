package console

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/clusterbackup"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Backups prints the backups of a folder, and each damaged file once.
func (c *Console) Backups(all []backup.Summary) {
	rows := [][]string{{"BACKUP", "STATE", "KIND", "BUCKET", "STARTED", "CHANGES", "SIZE"}}
	var problems []string
	for _, b := range all {
		started := "-"
		if !b.Started.IsZero() {
			started = b.Started.UTC().Format(time.RFC3339)
		}
		kind := cmp.Or(b.Kind, "-")
		if b.Node != "" {
			kind += " on " + printable.Line(b.Node)
		}
		rows = append(rows, []string{
			strconv.Itoa(b.Number), b.State, kind, printable.Line(cmp.Or(b.Bucket, "-")),
			started, strconv.Itoa(b.Changes), printable.Size(b.Bytes),
		})
		problems = append(problems, b.Problems...)
	}
	c.printFittedTable(rows, "BUCKET", "CHANGES")
	c.lines(lists.Union(problems))
}

// BackupCreated prints a summary of a new backup.
func (c *Console) BackupCreated(b backup.Created) {
	if b.Damage != "" {
		c.Step("the previous backup is damaged, so this one doesn't build on it: " + b.Damage)
	}
	if b.PurgeUnknown {
		c.Step("this backup is full, because this user may not read the bucket's statistics, which show whether an increment is safe")
	}
	if b.Resumed {
		c.Step("continued an interrupted backup")
	}
	if b.RolledBack > 0 {
		c.Step(fmt.Sprintf("vbuckets read in full, after a failover, a flush, a purge of tombstones "+
			"or a new map of an ephemeral bucket: %d", b.RolledBack))
	}
	c.Step(fmt.Sprintf("backup %d is complete: %s, %d changes, %s", b.Number, b.Kind, b.Changes, printable.Size(b.Bytes)))
	if len(b.Deleted) > 0 {
		c.Step("deleted old backups: " + strings.Trim(fmt.Sprint(b.Deleted), "[]"))
	}
	if spared := strings.Trim(fmt.Sprint(b.Spared), "[]"); b.LossUnknown {
		c.Step("not deleted, because vbuckets were emptied since, and no manager says whether by a flush or by a loss: " + spared)
	} else if spared != "" {
		c.Step("kept for the vbuckets that lost all documents, until the loss is acknowledged: " + spared)
	}
	if len(b.Foreign) > 0 {
		c.Step("not deleted, because they are of another bucket with this name or have no readable index: " +
			strings.Trim(fmt.Sprint(b.Foreign), "[]"))
	}
}

// BackupRestored prints what a restore has written and skipped.
func (c *Console) BackupRestored(r backup.Restored, succeeded bool) {
	created := "created"
	wrote := "restored"
	removed := "deleted"
	if r.DryRun {
		created = "would create"
		wrote = "would restore"
		removed = "would delete"
	}
	if len(r.Dropped) > 0 {
		c.Step("dropped, as in the source: " + strings.Join(r.Dropped, ", "))
	}
	if len(r.Collections) > 0 {
		c.Step(created + " collections: " + strings.Join(r.Collections, ", "))
	}
	switch {
	case r.DryRun:
		c.Step(fmt.Sprintf("would restore %d documents from backup %d; nothing was changed", r.Restored, r.Backup))
	case succeeded && r.Evicted:
		c.Step(fmt.Sprintf("wrote %d documents from backup %d, but documents were evicted to make room", r.Restored, r.Backup))
	case succeeded && r.Since != 0:
		c.Step(fmt.Sprintf("wrote %d documents and deleted %d since backup %d; the bucket equals backup %d",
			r.Restored, r.Removed, r.Since, r.Backup))
		return
	case succeeded:
		c.Step(fmt.Sprintf("restored %d documents from backup %d; all copies have them", r.Restored, r.Backup))
	default:
		c.Step(fmt.Sprintf("the restore is incomplete: wrote %d documents from backup %d", r.Restored, r.Backup))
	}
	for _, count := range []struct {
		n    int64
		text string
	}{
		{r.Tombstones, wrote + " %d tombstones with extended attributes, such as the inserts of unfinished transactions"},
		{r.Removed, removed + " %d that the backup has as deleted"},
		{r.Skipped.Exists, "skipped %d that exist in the bucket; --overwrite replaces them"},
		{r.Skipped.Expired, "skipped %d that have expired"},
		{r.Skipped.Deleted, "skipped %d that were deleted before the backup; --backup chooses an earlier one"},
		{r.Skipped.Dropped, "skipped %d whose collection was dropped before the backup"},
		{r.Skipped.Unselected, "skipped %d that were not selected"},
		{r.Skipped.TooBig, "skipped %d that are too big for the bucket"},
		{r.Skipped.LeftOut, "skipped %d whose collection can't be created; --into writes them to another collection"},
	} {
		if count.n > 0 {
			c.Step(fmt.Sprintf(count.text, count.n))
		}
	}
}

// ClusterBackedUp prints a summary of a cluster's backup.
func (c *Console) ClusterBackedUp(r clusterbackup.Result[backup.Created]) {
	for _, b := range r.Buckets {
		if b.Result != nil {
			c.Step("bucket " + b.Name + ":")
			c.BackupCreated(*b.Result)
		}
	}
	if !r.Settings.IsZero() {
		c.Step("saved the users, the settings and the store")
	}
}

// ClusterRestored prints what a restore of a cluster has done.
func (c *Console) ClusterRestored(r clusterbackup.Result[backup.Restored]) {
	for _, b := range r.Buckets {
		if b.Result != nil {
			c.Step("bucket " + b.Name + ":")
			c.BackupRestored(*b.Result, b.Error == "")
		}
	}
	if !r.Settings.IsZero() && r.DryRun {
		c.Step("would restore the users and settings of " + r.Settings.Format(time.RFC3339))
	} else if !r.Settings.IsZero() {
		c.Step("restored the users and settings of " + r.Settings.Format(time.RFC3339))
		c.Step("cluster.yaml stays as it is; the old one is " + r.Config)
	}
	for _, lost := range r.Roles {
		had := fmt.Sprintf("the user %s had %s", lost.User, RoleList(lost.Roles))
		switch {
		case lost.Command == "":
			had += ", and has that again"
		case lost.Removed:
			had += ", but has been removed. To create it again, with a new password:  " + lost.Command
		default:
			had += ". To give that back:  " + lost.Command
		}
		c.Step(printable.Line(had))
	}
}

// RoleList joins roles for a sentence.
func RoleList(roles []cluster.Role) string {
	texts := make([]string, len(roles))
	for i, role := range roles {
		texts[i] = string(role)
	}
	return strings.Join(texts, ", ")
}
