package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// engineCommand replaces this process with the daemon of a real KV engine, or runs the embedded
// node in its place.
type engineCommand struct {
	Config string `default:"agent.yaml" placeholder:"FILE" help:"The agent's configuration (${default}). Its daemon section describes the engine."`
	Wait   bool   `help:"Start nothing, but wait up to a minute until the running engine uses the configured certificate and passwords."`
	Former string `name:"former-password-file" placeholder:"FILE" help:"With --wait, also wait until the engine rejects the password in FILE."`

	HandOver bool         `help:"Start nothing, but have the node's actives moved away, and wait until the engine may stop. Machines take turns. For patching tools, ExecStop and preStop hooks; also looks for agent.yaml in /etc/shearpin. Exits with 1 if the handover is declined or incomplete."`
	Timeout  *timing.Span `placeholder:"T" help:"How long --hand-over may take (1m). No move starts in the last 8s."`

	// RecordErrors makes this process the reader of a daemon's standard error.
	RecordErrors string `hidden:""`
}

func (c *engineCommand) validate() error {
	switch {
	case c.Former != "" && !c.Wait:
		return errors.New("--former-password-file needs --wait")
	case c.Wait && c.HandOver:
		return errors.New("--wait can't be combined with --hand-over")
	case c.Timeout != nil && !c.HandOver:
		return errors.New("--timeout needs --hand-over")
	case c.Timeout != nil && *c.Timeout <= 0:
		return checkPositive("--timeout", time.Duration(*c.Timeout))
	}
	return cmp.Or(checkPath("--config", c.Config), checkPath("--former-password-file", c.Former))
}

// installedAgentFile lets a patching tool ask for a handover from any folder.
const installedAgentFile = "/etc/shearpin/agent.yaml"

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, os.ErrNotExist)
}

func (c *engineCommand) run(s streams) int {
	if c.RecordErrors != "" {
		signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE) // this process exits after the daemon does
		return finish(daemon.RecordErrors(c.RecordErrors, os.Stdin, s.err), s)
	}
	if c.HandOver && c.Config == filepath.Base(installedAgentFile) && isMissing(c.Config) && !isMissing(installedAgentFile) {
		c.Config = installedAgentFile
	}
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	if c.Wait {
		return c.await(file, s)
	}
	if c.HandOver {
		return c.handOver(file, s)
	}
	status, err := c.serve(file, s)
	if err == nil {
		return exitComplete
	}
	if file.Daemon != nil {
		// best effort: the note is only for status, and the folder may not exist
		_ = daemon.NoteError(file.Resolve(file.Daemon.Folder), err.Error())
	}
	return fail(err, status, s)
}

// await waits until the agent has passed the configuration on to the engine.
func (c *engineCommand) await(file *config.Agent, s streams) int {
	engine, engineErr := file.DaemonConfig()
	trusted, trustErr := file.TrustEngine()
	former, err := "", cmp.Or(engineErr, trustErr)
	if err == nil && c.Former != "" {
		former, err = config.ReadSecret(c.Former)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	ctx, done := interruptible(s)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := engine.AwaitUpdate(ctx, trusted, former); err != nil {
		return fail(err, exitFailed, s)
	}
	fmt.Fprintln(s.out, "the engine is up to date")
	return exitComplete
}

// handOver only needs the engine's folder, so it also works while a password or key is unreadable.
func (c *engineCommand) handOver(file *config.Agent, s streams) int {
	if file.Daemon == nil {
		return fail(fmt.Errorf("%s has no daemon section, so the engine's folder is unknown", c.Config), exitUsage, s)
	}
	timeout := handover.DefaultTimeout
	if c.Timeout != nil {
		timeout = time.Duration(*c.Timeout)
	}
	ctx, done := interruptible(s)
	defer done()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %v", timeout))
	defer cancel()
	call := handover.Call{
		Certain:  os.Getenv("MAINPID") != "" && os.Getenv("SERVICE_RESULT") != "", // as systemd sets them for ExecStop
		OnQueued: func(reason string) { fmt.Fprintln(s.err, "waiting:", reason) },
	}
	if err := call.Ask(ctx, handover.Folder(file.Resolve(file.Daemon.Folder))); err != nil {
		return fail(err, exitFailed, s)
	}
	fmt.Fprintln(s.out, "the node has handed over, and its engine may stop")
	return exitComplete
}

// serve runs the engine. If the engine fails, serve returns the exit status to use and the error.
func (c *engineCommand) serve(file *config.Agent, s streams) (int, error) {
	engine, err := file.DaemonConfig()
	if err != nil {
		return exitUsage, fmt.Errorf("%s: %w", c.Config, err)
	}
	if engine.Command == daemon.Embedded {
		collectGarbageOften()
		ctx, done := interruptible(s)
		defer done()
		return exitFailed, engine.RunEmbedded(ctx, file.Node, slog.New(slog.NewTextHandler(s.err, nil)))
	}
	self, err := os.Executable()
	if err != nil {
		return exitFailed, err
	}
	// A signal that this process has already caught would never reach the daemon, and systemd would
	// wait until its stop timeout for the daemon to exit.
	signal.Stop(s.signals)
	if len(s.signals) > 0 {
		return exitComplete, nil
	}
	ctx := context.Background()
	return exitFailed, engine.Become(ctx, exec.CommandContext(ctx, self, "engine", "--record-errors", engine.Folder))
}
