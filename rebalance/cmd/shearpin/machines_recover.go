package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
)

// machinesRecoverCommand is like "machines replace", for a cluster whose etcd has lost its quorum
// permanently.
type machinesRecoverCommand struct {
	newMachineFlags

	Lost   string   `arg:"" help:"The names of all lost machines, comma-separated."`
	New    []string `arg:"" optional:"" sep:"none" help:"The new machines, each as NAME=ADDRESS or NAME=ADDRESS,GROUP. They may reuse old names and addresses."`
	Backup string   `placeholder:"FILE" help:"A backup of the store on the surviving manager's machine. Default: its etcd, or else its nightly backup, or else the nodes."`
}

func (c *machinesRecoverCommand) validate() error {
	if c.Backup != "" && !strings.HasPrefix(c.Backup, "/") {
		return badFlag("--backup", c.Backup, "must be an absolute path on the surviving manager's machine")
	}
	return c.planFlags.validate()
}

// declare marks the machines on the command line as lost, and returns the resulting description of
// the cluster. It changes no files. The boolean result is true for a new recovery, and false if the
// command resumes an unfinished one.
func (c *machinesRecoverCommand) declare() (cluster *layout.Cluster, begins bool, err error) {
	change := hostChange{planFlags: c.planFlags}
	if err := change.parse("machine", c.New, c.Addresses); err != nil {
		return nil, false, err
	}
	if cluster, err = c.cluster(); err != nil {
		return nil, false, err
	}
	cluster.Daemon = cmp.Or(c.Daemon, cluster.Daemon)
	if begins, err = cluster.DeclareLost(c.Folder, strings.Split(c.Lost, ","), change.hosts, c.Backup); err != nil {
		return nil, false, err
	}
	return cluster, begins, change.certify(cluster, true)
}

func (c *machinesRecoverCommand) run(s streams) int {
	return c.withLock(s, func() int { return c.rebuild(s) })
}

func (c *machinesRecoverCommand) rebuild(s streams) int {
	cluster, begins, err := c.declare()
	if err != nil {
		return fail(err, exitUsage, s)
	}
	plan := deploy.For(cluster, c.Folder).ChangePlan()
	// Find out what data a new recovery would lose. Do this now, even with --script, because it
	// needs the engines' current password, which we are about to replace.
	if begins {
		var forecast strings.Builder
		captured := s
		captured.out = &forecast
		if exit := c.runPlan(deploy.For(cluster, c.Folder).ForecastPlan(), captured); exit != exitComplete {
			fmt.Fprint(s.err, &forecast)
			return exit
		}
		plan.Notes = append([]string{"\n" + forecast.String()}, plan.Notes...)
	}
	if err := c.confirm(plan, s); err != nil {
		return fail(err, exitFailed, s)
	}
	if begins && c.Script {
		fmt.Fprintln(s.err, "The script needs a new password and CA in "+c.Folder+", which then no longer matches the old cluster.")
		if err := awaitYes(s); err != nil {
			return fail(err, exitFailed, s)
		}
	}
	if err := c.prepare(func() error { return folder.Write(cluster, c.Folder, false) }); err != nil {
		return fail(err, exitFailed, s)
	}
	return c.execute(plan, s)
}
