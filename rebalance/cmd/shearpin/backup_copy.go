package main

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"syscall"
	"time"
)

// copyFlags name the command that copies a folder of backups to another machine.
type copyFlags struct {
	CopyCommand string        `placeholder:"COMMAND" env:"SHEARPIN_BACKUP_COPY" help:"Afterwards, run this shell command in the folder, to copy it off the machine. The backup only counts if the command succeeds."`
	CopyTimeout time.Duration `default:"20h" help:"End the --copy-command after this time (${default})."`
}

// copier returns the function that runs the command, or nil if there is no command. The command's
// output goes to standard error, so that it doesn't mix with a result in JSON. The errors don't
// quote the command, which may contain a secret.
func (f *copyFlags) copier(s streams) func(ctx context.Context, folder string) error {
	if f.CopyCommand == "" {
		return nil
	}
	return func(ctx context.Context, folder string) error {
		ctx, cancel := context.WithTimeoutCause(ctx, f.CopyTimeout, fmt.Errorf("it has not ended within %v", f.CopyTimeout))
		defer cancel()
		shell := exec.CommandContext(ctx, "sh", "-ec", f.CopyCommand)
		shell.Dir, shell.Stdout, shell.Stderr = folder, s.err, s.err
		shell.Cancel = func() error { return shell.Process.Signal(syscall.SIGTERM) }
		shell.WaitDelay = copyGrace
		if err := shell.Run(); err != nil {
			return fmt.Errorf("the copy command: %w", cmp.Or(context.Cause(ctx), err))
		}
		return nil
	}
}

// copyGrace is how long the copy command has to end after SIGTERM.
const copyGrace = 5 * time.Second
