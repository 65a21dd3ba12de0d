package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
)

// machinesCommand works on the machines of a cluster that init has created. Each subcommand builds
// a [deploy.Plan], shows it, asks for confirmation, and runs it.
type machinesCommand struct {
	Add               machinesAddCommand       `cmd:"" help:"Add machines, and move vbuckets to them."`
	Replace           machinesReplaceCommand   `cmd:"" help:"Replace a machine, dead or alive."`
	Retire            machinesRetireCommand    `cmd:"" help:"Take machines out of the cluster, dead or alive."`
	Restart           machinesRestartCommand   `cmd:"" help:"Restart the engines one at a time, optionally with a command of your own or a reboot."`
	Upgrade           machinesUpgradeCommand   `cmd:"" help:"Upgrade Shearpin on one machine at a time."`
	HandOver          handOverCommand          `cmd:"" hidden:"" help:"Fail a node over gracefully once the cluster can spare it, unless that has been done."`
	RecordRestart     recordRestartCommand     `cmd:"" hidden:"" help:"Tell the managers whether a rolling restart is unfinished, for the status."`
	RecordReplacement recordReplacementCommand `cmd:"" hidden:"" help:"Tell the managers that machines are being replaced, so that no other gets permission to reboot."`
	Recover           machinesRecoverCommand   `cmd:"" help:"Recover from the survivors when two of the three managers' machines are lost for good. This may lose data."`
	Renew             machinesRenewCommand     `cmd:"" help:"Renew the certificates of all machines."`
	ReplaceCA         machinesCACommand        `cmd:"" name:"replace-ca" help:"Replace the CAs and all keys, in three steps. See the runbook."`
	ReplaceLogins     machinesSecretsCommand   `cmd:"" name:"replace-secrets" help:"Replace the engines' password and the tokens."`
	Update            machinesUpdateCommand    `cmd:"" help:"Bring the folder up to date with the changes that were made from other copies of it."`
	Cancel            machinesCancelCommand    `cmd:"" help:"Put the folder back as it was before --script, if the script has not changed a machine."`
	Seal              machinesSealCommand      `cmd:"" hidden:"" help:"Print the encrypted copy of the folder that the machines keep."`
	Step              machinesStepCommand      `cmd:"" hidden:"" help:"Make a decision for a running plan."`
}

// planFlags say what to do with a plan.
type planFlags struct {
	folderFlags

	Yes    bool `xor:"how" help:"Run the plan without asking."`
	Script bool `xor:"how" help:"Update the folder, and print the plan as a shell script instead of running it."`
}

// confirm shows a plan, and returns an error unless the operator agrees to run it. It asks nothing
// with --yes or --script. Call it before writing to the cluster folder, so that declining leaves
// everything unchanged.
func (f *planFlags) confirm(plan *deploy.Plan, s streams) error {
	plan.Remind(f.Folder)
	if f.Script {
		fmt.Fprint(s.err, &deploy.Plan{Notes: plan.Notes})
		return nil
	}
	if _, err := fmt.Fprintf(s.out, "The plan:\n%s\n", plan); err != nil {
		return errors.New("nothing has changed, because the plan can't be shown")
	}
	if f.Yes {
		return nil
	}
	if !isTerminal(s.in) {
		return errors.New("nothing has changed; --yes runs this plan")
	}
	return awaitYes(s)
}

func awaitYes(s streams) error {
	ctx, done := interruptible(s)
	defer done()
	return awaitTyped(ctx, "yes", s)
}

// prepare takes a snapshot of the cluster folder, and then calls the given function to edit the
// folder. The snapshot lets [folderFlags.withLock] undo the edits if the command ends without
// having changed a machine or printed a script.
func (f *planFlags) prepare(write func() error) error {
	if err := folder.TakeSnapshot(f.Folder); err != nil {
		return err
	}
	if err := write(); err != nil {
		return err
	}
	return folder.RememberUser(f.Folder, f.SSHUser)
}

// execute runs a plan or prints its script, and returns the exit status.
func (f *planFlags) execute(plan *deploy.Plan, s streams) int {
	if !f.Script {
		return f.runPlan(plan, s)
	}
	var err error
	if plan.Operator, err = f.operator(); err == nil {
		err = folder.KeepForScript(f.Folder)
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	if _, err := fmt.Fprint(s.out, plan.Script()); err != nil {
		return fail(fmt.Errorf("the script is incomplete, so don't run it. %s is up to date for it: repeat this command", f.Folder),
			exitFailed, s)
	}
	return exitComplete
}

// The subcommands of "machines" that add or remove machines, or change their certificates or
// secrets. Each one turns its flags into a [hostChange] or a [keyChange].
type (
	certifyFlags struct {
		planFlags

		Addresses []string `sep:"none" placeholder:"NAME=ADDRESS,..." help:"${addresses}"`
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

		Old string   `arg:"" help:"The name of the old machine, or several comma-separated names."`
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

func (c *machinesAddCommand) run(s streams) int {
	if len(c.New) == 0 && c.Managers == 0 {
		return fail(errors.New("name the new machines as NAME=ADDRESS, or use --managers 3"), exitUsage, s)
	}
	change := hostChange{planFlags: c.planFlags, managers: c.Managers, daemon: c.Daemon}
	return change.parseAndRun(c.New, c.Addresses, s)
}

func (c *machinesReplaceCommand) run(s streams) int {
	change := hostChange{planFlags: c.planFlags, retire: strings.Split(c.Old, ","), daemon: c.Daemon}
	return change.parseAndRun(c.New, c.Addresses, s)
}

func (c *machinesRetireCommand) run(s streams) int {
	change := hostChange{planFlags: c.planFlags, retire: c.Names}
	return change.parseAndRun(nil, nil, s)
}

func (c *machinesRenewCommand) run(s streams) int {
	change := hostChange{planFlags: c.planFlags, renew: true}
	return change.parseAndRun(nil, c.Addresses, s)
}

func (c *machinesCACommand) run(s streams) int {
	change := keyChange{planFlags: c.planFlags, step: c.Step, without: c.Without}
	return change.run(s)
}

func (c *machinesSecretsCommand) run(s streams) int {
	change := keyChange{planFlags: c.planFlags, step: stepSecrets}
	return change.run(s)
}
