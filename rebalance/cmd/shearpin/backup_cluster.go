package main

import (
	"cmp"
	"context"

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
			return job.Create(ctx, c.manager().choice().file, c.schedule())
		})
}

func (c *backupRestoreClusterCommand) run(s streams) int {
	return runJob(&c.clusterFlags, s, (*console.Console).ClusterRestored,
		func(ctx context.Context, job *clusterbackup.Job) (clusterbackup.Result[backup.Restored], error) {
			return job.Restore(ctx, c.Cluster, c.newPolicy(c.DryRun))
		})
}
