package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/clusterbackup"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

// Commands for backups of a whole cluster.
type (
	backupCreateClusterCommand struct {
		clusterFlags
		scheduleFlags
	}
	backupRestoreClusterCommand struct {
		clusterFlags

		Cluster string `placeholder:"UUID" help:"The cluster to restore, if the folder has backups of several."`
		Bucket  string `placeholder:"NAME" help:"Restore only this deleted bucket, with its settings and collections. The cluster may be in use."`
		Backup  *int   `placeholder:"N" help:"The number of the backup of --bucket. Default: the newest."`
		DryRun  bool   `help:"Check the backups and the quotas, count what would be restored, and change nothing."`
		restoreFlags
	}
)

type clusterFlags struct {
	Folder string `arg:"" help:"The folder with the backups of the cluster."`

	transferFlags
}

func (f *clusterFlags) validate() error {
	f.needsConfig = true
	return cmp.Or((&folderArgument{f.Folder}).validate(), f.check("*"))
}

// runJob runs a backup or a restore of the cluster, and returns the exit status.
func runJob[T any](
	f *clusterFlags, s streams, show func(*console.Console, clusterbackup.Result[T]),
	work func(context.Context, *clusterbackup.Job) (clusterbackup.Result[T], error),
) int {
	return f.transfer("", s, func(ctx context.Context, nodes backup.Access) int {
		job := &clusterbackup.Job{Folder: f.Folder, Access: nodes, Progress: progressOn(s), Warn: warnOn(s)}
		if job.Manager, job.NoManager = f.manager().connect(); job.Manager != nil {
			defer job.Manager.Close()
		}
		done, err := work(ctx, job)
		return conclude(s, f.JSON, "result", done, done.Buckets != nil || !done.Settings.IsZero(), show, err)
	})
}

func (c *backupCreateClusterCommand) validate() error {
	return cmp.Or(c.scheduleFlags.validate(), c.clusterFlags.validate())
}

func (c *backupCreateClusterCommand) run(s streams) int {
	return runJob(&c.clusterFlags, s, (*console.Console).ClusterBackedUp,
		func(ctx context.Context, job *clusterbackup.Job) (clusterbackup.Result[backup.Created], error) {
			job.Copy = c.copier(s)
			return job.Create(ctx, c.manager().choice().file, c.schedule())
		})
}

func (c *backupRestoreClusterCommand) validate() error {
	switch {
	case c.Backup != nil && c.Bucket == "":
		return errors.New("--backup needs --bucket")
	case c.Backup != nil && *c.Backup < 1:
		return badFlag("--backup", *c.Backup, "must be 1 or more")
	}
	if err := kv.CheckBucketName(c.Bucket); err != nil && c.Bucket != "" {
		return fmt.Errorf("--bucket: %w", err)
	}
	return c.clusterFlags.validate()
}

func (c *backupRestoreClusterCommand) run(s streams) int {
	var err error
	status := runJob(&c.clusterFlags, s, (*console.Console).ClusterRestored,
		func(ctx context.Context, job *clusterbackup.Job) (done clusterbackup.Result[backup.Restored], _ error) {
			if c.Bucket != "" {
				done, err = job.RestoreBucket(ctx, c.Cluster, c.Bucket, *cmp.Or(c.Backup, new(0)), c.newPolicy(c.DryRun))
			} else {
				done, err = job.Restore(ctx, c.Cluster, c.newPolicy(c.DryRun))
			}
			return done, err
		})
	if isLeaderMissing(err) {
		return exitUnreachable
	}
	return status
}
