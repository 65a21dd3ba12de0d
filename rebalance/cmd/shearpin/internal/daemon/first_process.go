package daemon

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"syscall"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// RunAsChild runs the daemon as a child process, forwards signals to it, and returns its exit
// status as a shell would. The daemon's standard error is copied to errOut, which must not block.
//
// Use it instead of [Config.Become] if the current process is PID 1 of a container. The daemon must
// not be PID 1, for two reasons:
//
//   - The kernel would drop a SIGTERM that arrives before the daemon has installed its signal
//     handler.
//   - When PID 1 exits, the kernel kills all other processes in the container. The process that
//     records the daemon's errors would die before it has read the last one.
func (c *Config) RunAsChild(ctx context.Context, signals <-chan os.Signal, errOut io.Writer) (status int, err error) {
	running, err := c.checkAndPrepare(ctx, errOut)
	if err != nil {
		return 0, err
	}
	defer unlock(running)
	args, env := c.commandLine()
	child := exec.CommandContext(ctx, args[0], args[1:]...)
	child.Dir, child.Env, child.Stdout = c.Folder, env, os.Stdout
	errIn, err := child.StderrPipe()
	if err == nil {
		err = child.Start()
	}
	if err != nil {
		return 0, err
	}
	exited := make(chan error, 1)
	go func() {
		_ = Accompany(ctx, c.Folder, errIn, errOut) // the exit status matters more than a lost note
		exited <- child.Wait()
	}()
	for passedOn := map[os.Signal]bool{}; ; {
		select {
		case next := <-signals:
			passedOn[next] = true
			_ = child.Process.Signal(next) // it may have exited just now
			_ = c.noteStopping()           // without the note, the node may only be failed over sooner
		case err := <-exited:
			failure, failed := errors.AsType[*exec.ExitError](err)
			if !failed {
				return 0, err
			}
			switch how, _ := failure.Sys().(syscall.WaitStatus); {
			case !how.Signaled():
				return failure.ExitCode(), nil
			// The daemon was killed by a signal that we forwarded. That only happens early in its
			// startup, before it installs its signal handler or opens any bucket, so treat it as a
			// clean exit.
			case passedOn[how.Signal()]:
				return 0, nil
			default:
				return 128 + int(how.Signal()), nil
			}
		}
	}
}

// noteStopping creates the file that tells the agent that the engine is shutting down on request.
// The manager then waits longer than usual before it fails the node over. Under systemd, the
// engine's unit creates this file instead.
func (c *Config) noteStopping() error { return writeNote(c.path(hoststat.StoppingFile), "") }

// NoteCleanExit tells the agent that the engine has exited without crashing. Under systemd, the
// engine's unit leaves the same note.
func (c *Config) NoteCleanExit() error {
	return errors.Join(c.noteStopping(), writeNote(c.path(hoststat.StoppedFile), ""))
}
