package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// folderFlags say where the cluster's files are, and how to log in on its machines.
type folderFlags struct {
	Folder  string `default:"cluster" placeholder:"DIR" help:"The folder that init wrote (${default})."`
	SSHUser string `name:"ssh-user" placeholder:"NAME" help:"Log in as this user with sudo, instead of root. The folder remembers it."`

	AssumeDown []string `placeholder:"ADDRESS" help:"Treat a machine as down, because it is gone and another one answers at its address."`
}

func (f *folderFlags) validate() error {
	if err := folder.CheckUser(cmp.Or(f.SSHUser, "root")); err != nil {
		return badFlag("--ssh-user", printable.Text(f.SSHUser), err.Error())
	}
	for _, address := range f.AssumeDown {
		if !layout.IsHost(address) {
			return badFlag("--assume-down", printable.Text(address), "must be a host name or an IP address")
		}
	}
	return checkPath("--folder", f.Folder)
}

// cluster reads the folder, which must describe a cluster.
func (f *folderFlags) cluster() (*layout.Cluster, error) {
	cluster, err := layout.Read(f.Folder)
	if err == nil && cluster == nil {
		err = cmp.Or(new(layout.Cluster).CheckIntact(f.Folder),
			fmt.Errorf("%s contains no cluster: use --folder for the folder that init --host wrote", f.Folder))
	}
	return cluster, err
}

var errPlanRunning = errors.New("another command is working on these machines: run this again when it has ended")

// withLock calls the given function while no other command can change the folder or run a plan from
// it. The folder of a new cluster need not exist yet.
//
// The folder must keep matching the machines. So if the function edits the folder, but neither
// changes a machine nor prints a script, withLock undoes those edits.
func (f *folderFlags) withLock(s streams, work func() int) int {
	dir, err := os.Open(f.Folder)
	if err != nil {
		return work() // which fails if it needs the folder
	}
	defer func() { _ = dir.Close() }()                                // opened only for locking, so the error doesn't matter
	if errors.Is(filelock.Try(dir, errPlanRunning), errPlanRunning) { // a file system without locks must not prevent a repair
		return fail(errPlanRunning, exitFailed, s)
	}
	if err := f.restore("An earlier command was killed before it changed a machine, so %s is now as it was before.\n", s); err != nil {
		return fail(err, exitFailed, s)
	}
	exit := work()
	if err := f.restore("The folder %s is as it was before this command.\n", s); err != nil {
		return fail(err, exitFailed, s)
	}
	if exit != exitComplete && folder.BeforeScripts.Exists(f.Folder) {
		fmt.Fprintln(s.err, advice.ScriptNotRun(f.Folder))
	}
	return exit
}

func (f *folderFlags) restore(format string, s streams) error {
	restored, err := folder.BeforeCommand.Restore(f.Folder)
	if restored && err == nil {
		fmt.Fprintf(s.err, format, f.Folder)
	}
	return err
}

func (f *folderFlags) operator() (o deploy.Operator, err error) {
	if o.User = f.SSHUser; o.User == "" {
		o.User, err = folder.ReadUser(f.Folder)
	}
	o.Down = f.AssumeDown
	o.Program, _ = os.Executable() // if that is unknown, the plan looks in the PATH
	return o, err
}

// runPlan runs a plan, and returns the exit status.
func (f *folderFlags) runPlan(plan *deploy.Plan, s streams) int {
	var err error
	if plan.Operator, err = f.operator(); err != nil {
		return fail(err, exitUsage, s)
	}
	ctx, done := interruptible(s)
	defer done()
	var stopped *exec.ExitError
	if err := plan.Run(ctx, s.unchecked().out, s.err); errors.As(err, &stopped) && stopped.Exited() {
		return exitFailed // the plan has said where and why
	} else if err != nil {
		return fail(fmt.Errorf("%w; run this again to continue", err), exitFailed, s)
	}
	return exitComplete
}

// The subcommands of machines that change only the folder, or nothing.
type (
	machinesUpdateCommand struct {
		folderFlags

		From string `placeholder:"NAME" help:"The machine to update from, if the machines disagree about the last change."`
	}
	machinesCancelCommand struct {
		Folder string `default:"cluster" placeholder:"DIR" help:"The folder that init wrote (${default})."`
	}
	machinesSealCommand struct{ machinesCancelCommand }
)

func (c *machinesUpdateCommand) run(s streams) int {
	return c.withLock(s, func() int {
		for { // the machines that an update reveals may know of later changes
			if updated, exit := c.update(s); !updated {
				return exit
			}
			c.From = ""
		}
	})
}

func (c *machinesUpdateCommand) update(s streams) (updated bool, exit int) {
	cluster, err := c.cluster()
	if err != nil {
		return false, fail(err, exitUsage, s)
	}
	fetched, err := os.MkdirTemp("", "shearpin-")
	if err != nil {
		return false, fail(err, exitFailed, s)
	}
	defer func() { _ = os.RemoveAll(fetched) }() // it has no secrets in the clear
	if exit := c.runPlan(deploy.For(cluster, c.Folder).FetchPlan(fetched), s); exit != exitComplete {
		return false, exit
	}
	change, err := folder.Update(cluster, c.Folder, fetched, c.From)
	if err == nil {
		err = folder.RememberUser(c.Folder, c.SSHUser)
	}
	switch {
	case err != nil:
		return false, fail(err, exitFailed, s)
	case change == "":
		fmt.Fprintf(s.out, "%s is up to date with the machines that answer.\n", c.Folder)
	default:
		fmt.Fprintf(s.out, "Fetched from %s\nThe replaced files are in %s.\n", change, folder.Outdated(c.Folder))
	}
	return change != "", exitComplete
}

func (c *machinesCancelCommand) validate() error { return checkPath("--folder", c.Folder) }

func (c *machinesCancelCommand) run(s streams) int {
	flags, killed := &folderFlags{Folder: c.Folder}, folder.BeforeCommand.Exists(c.Folder)
	return flags.withLock(s, func() int {
		restored, err := folder.BeforeScripts.Restore(c.Folder)
		switch {
		case err != nil:
			return fail(err, exitFailed, s)
		case restored || killed:
			fmt.Fprintf(s.out, "%s is as it was before. Delete the scripts that were printed since.\n", c.Folder)
			return exitComplete
		}
		cluster, err := flags.cluster()
		if err != nil {
			return fail(err, exitUsage, s)
		}
		return fail(errors.Join(errors.New("there is nothing to cancel, or machines have already been changed"), cluster.CheckFinished()),
			exitFailed, s)
	})
}

func (c *machinesSealCommand) run(s streams) int {
	sealed, err := folder.Seal(c.Folder)
	if err == nil {
		_, err = s.out.Write(sealed)
	}
	return finish(err, s)
}
