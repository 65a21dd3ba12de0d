package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/filelock"
)

// machinesCommand works on the machines of a cluster that init has made. Each subcommand makes a [layout.Plan], shows it, asks, and runs it.
type machinesCommand struct {
	Add           machinesAddCommand     `cmd:"" help:"Add machines, and move vbuckets to them."`
	Replace       machinesReplaceCommand `cmd:"" help:"Replace a machine, dead or alive."`
	Retire        machinesRetireCommand  `cmd:"" help:"Take machines out of the cluster, dead or alive."`
	Restart       machinesRestartCommand `cmd:"" help:"Restart the engines one at a time, optionally with a command of your own or a reboot."`
	Upgrade       machinesUpgradeCommand `cmd:"" help:"Upgrade Shearpin on one machine at a time."`
	HandOver      handOverCommand        `cmd:"" hidden:"" help:"Fail a node over gracefully once the cluster can spare it, unless that has been done."`
	Recover       machinesRecoverCommand `cmd:"" help:"Recover from the survivors when two of the three managers' machines are lost for good. This may lose data."`
	Renew         machinesRenewCommand   `cmd:"" help:"Renew the certificates of all machines."`
	ReplaceCA     machinesCACommand      `cmd:"" name:"replace-ca" help:"Replace the CAs and all keys, in three steps. See the runbook."`
	ReplaceLogins machinesSecretsCommand `cmd:"" name:"replace-secrets" help:"Replace the engines' password and the tokens."`
}

// planFlags say where the cluster's files are, and what to do with a plan.
type planFlags struct {
	Folder string `default:"cluster" placeholder:"DIR" help:"The folder that init wrote (${default})."`
	Yes    bool   `xor:"how" help:"Run the plan without asking."`
	Script bool   `xor:"how" help:"Update the folder, and print the plan as a shell script instead of running it."`
}

func (f *planFlags) validate() error { return checkPath("--folder", f.Folder) }

// cluster reads the folder, which must describe a cluster.
func (f *planFlags) cluster() (*layout.Cluster, error) {
	cluster, err := layout.Read(f.Folder)
	if err == nil && cluster == nil {
		err = cmp.Or(new(layout.Cluster).CheckIntact(f.Folder), fmt.Errorf("%s contains no cluster: use --folder for the folder that init --host wrote", f.Folder))
	}
	return cluster, err
}

// confirm shows a plan, and fails unless the operator agrees. Call it before changing the folder.
func (f *planFlags) confirm(plan *layout.Plan, s streams) error {
	if f.Script {
		fmt.Fprint(s.err, &layout.Plan{Notes: plan.Notes})
		return nil
	}
	fmt.Fprintf(s.out, "The plan:\n%s\n", plan)
	if f.Yes {
		return nil
	}
	if !isTerminal(s.in) {
		return errors.New("nothing has changed; --yes runs this plan")
	}
	ctx, done := interruptible(s)
	defer done()
	return awaitTyped(ctx, "yes", s)
}

var errPlanRunning = errors.New("another command is working on these machines: run this again when it has ended")

// locked runs work while no other command can change the folder or run a plan from it. The folder of a new cluster need not exist yet.
func (f *planFlags) locked(s streams, work func() int) int {
	folder, err := os.Open(f.Folder)
	if err != nil {
		return work() // which reports the error, if it is one
	}
	defer func() { _ = folder.Close() }()                                // opened only for locking, so the error doesn't matter
	if errors.Is(filelock.Try(folder, errPlanRunning), errPlanRunning) { // a file system without locks must not prevent a repair
		return fail(errPlanRunning, exitFailed, s)
	}
	return work()
}

// carryOut runs a plan or prints its script, and returns the exit status.
func (f *planFlags) carryOut(plan *layout.Plan, s streams) int {
	if f.Script {
		fmt.Fprint(s.out, plan.Script())
		return exitComplete
	}
	ctx, done := interruptible(s)
	defer done()
	var stopped *exec.ExitError
	if err := plan.Run(ctx, s.out, s.err); errors.As(err, &stopped) && stopped.Exited() {
		return exitFailed // the plan has said where and why
	} else if err != nil {
		return fail(fmt.Errorf("%w; run this again to continue", err), exitFailed, s)
	}
	return exitComplete
}

// asInit does the work of the equivalent flags of init.
func (f *planFlags) asInit(hosts hostFlags, replace replaceFlags, s streams) int {
	hosts.Folder = f.Folder
	c := initCommand{Config: defaultConfig, Bucket: defaultBucket, hostFlags: hosts, replaceFlags: replace}
	if err := c.validate(); err != nil {
		var wrong *demo.FlagError
		if errors.As(err, &wrong) && wrong.Flag == "--host" {
			wrong.Flag = "machine" // this command takes machines as arguments, not with --host
		}
		return fail(err, exitUsage, s)
	}
	return f.locked(s, func() int {
		if c.replaces() {
			return c.replace(f, s)
		}
		if _, err := f.cluster(); err != nil { // init would make a new one
			return fail(err, exitUsage, s)
		}
		return c.writeCluster(f, s)
	})
}

// The subcommands that init also has as flags.
type (
	certifyFlags struct {
		planFlags

		Addresses []string `sep:"none" placeholder:"NAME=ADDRESS,..." help:"The other addresses of a machine, for its certificates. etcd needs those that the machine sends from."`
	}
	newMachineFlags struct {
		certifyFlags

		Daemon string `placeholder:"PATH" help:"Path of the engine binary on new machines. Default: as on the last one."`
	}
	machinesAddCommand struct {
		newMachineFlags

		New      []string `arg:"" optional:"" sep:"none" help:"The new machines, each as NAME=ADDRESS or NAME=ADDRESS,GROUP."`
		Managers int      `placeholder:"3" help:"Grow from one manager to three."`
	}
	machinesReplaceCommand struct {
		newMachineFlags

		Old string   `arg:"" help:"The name of the old machine, or several names with commas."`
		New []string `arg:"" sep:"none" help:"The new machines, each as NAME=ADDRESS or NAME=ADDRESS,GROUP. They may reuse old names and addresses."`
	}
	machinesRetireCommand struct {
		planFlags

		Names []string `arg:"" name:"name" help:"The machines."`
	}
	machinesCACommand struct {
		planFlags

		Step    string   `arg:"" enum:"trust,switch,drop" help:"The step: trust, switch or drop."`
		Without []string `placeholder:"NAME" help:"Leave a machine that is down out of the steps trust and switch."`
	}
	machinesRenewCommand   struct{ certifyFlags }
	machinesSecretsCommand struct{ planFlags }
)

func (c *machinesAddCommand) run(_ []string, s streams) int {
	if len(c.New) == 0 && c.Managers == 0 {
		return fail(errors.New("name the new machines as NAME=ADDRESS, or use --managers 3"), exitUsage, s)
	}
	return c.asInit(hostFlags{Host: c.New, Managers: c.Managers, Addresses: c.Addresses, Daemon: c.Daemon}, replaceFlags{}, s)
}

func (c *machinesReplaceCommand) run(_ []string, s streams) int {
	return c.asInit(hostFlags{Retire: strings.Split(c.Old, ","), Host: c.New, Addresses: c.Addresses, Daemon: c.Daemon}, replaceFlags{}, s)
}

func (c *machinesRetireCommand) run(_ []string, s streams) int {
	return c.asInit(hostFlags{Retire: c.Names}, replaceFlags{}, s)
}

func (c *machinesRenewCommand) run(_ []string, s streams) int {
	return c.asInit(hostFlags{Renew: true, Addresses: c.Addresses}, replaceFlags{}, s)
}

func (c *machinesCACommand) run(_ []string, s streams) int {
	return c.asInit(hostFlags{}, replaceFlags{ReplaceCA: c.Step, Without: c.Without}, s)
}

func (c *machinesSecretsCommand) run(_ []string, s streams) int {
	return c.asInit(hostFlags{}, replaceFlags{ReplaceSecrets: true}, s)
}
