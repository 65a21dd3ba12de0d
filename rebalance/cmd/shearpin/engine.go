package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
)

// engineCommand becomes the daemon of a real KV engine, or runs the embedded node in its place.
type engineCommand struct {
	Config string `default:"agent.yaml" placeholder:"FILE" help:"The agent's configuration (${default}). Its daemon section describes the engine."`
	// RecordErrors makes this process the reader of a daemon's standard error.
	RecordErrors string `hidden:""`
}

func (c *engineCommand) validate() error { return checkPath("--config", c.Config) }

func (c *engineCommand) run(_ []string, s streams) int {
	if c.RecordErrors != "" {
		signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE) // it exits when the daemon has
		if err := daemon.RecordErrors(c.RecordErrors, os.Stdin, s.err); err != nil {
			return fail(err, exitFailed, s)
		}
		return exitComplete
	}
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	status, err := c.serve(file, s)
	if err == nil {
		return exitComplete
	}
	if file.Daemon != nil {
		_ = daemon.NoteError(file.Resolve(file.Daemon.Folder), err.Error()) // only a copy for status, and the folder may not exist
	}
	return fail(err, status, s)
}

// serve returns why the engine has failed, and the exit status for that.
func (c *engineCommand) serve(file *config.Agent, s streams) (int, error) {
	engine, err := file.DaemonConfig()
	if err != nil {
		return exitUsage, fmt.Errorf("%s: %w", c.Config, err)
	}
	if engine.Command == daemon.Embedded {
		collectOften()
		ctx, done := interruptible(s)
		defer done()
		return exitFailed, engine.RunEmbedded(ctx, file.Node, slog.New(slog.NewTextHandler(s.err, nil)))
	}
	self, err := os.Executable()
	if err != nil {
		return exitFailed, err
	}
	ctx := context.Background()
	return exitFailed, engine.Become(ctx, exec.CommandContext(ctx, self, "engine", "--record-errors", engine.Folder)) //nolint:gosec // this program
}

// keepDaemon keeps the agent's engine up to date, and lets the agent change its users. The keeper is nil if the file has no section daemon.
func keepDaemon(file *config.Agent, agent *rebalance.AgentConfig) (keeper *daemon.Keeper, stop func(), err error) {
	if file.Daemon == nil {
		return nil, func() {}, nil
	}
	engine, err := file.DaemonConfig()
	if err != nil {
		return nil, nil, err
	}
	keeper = daemon.NewKeeper(engine)
	agent.SetUsers = keeper.SetUsers
	ctx, cancel := context.WithCancel(context.Background())
	var keeping sync.WaitGroup
	keeping.Go(func() { keeper.Run(ctx, agent.Log.With("part", "keeper")) })
	return keeper, func() {
		cancel()
		keeping.Wait()
	}, nil
}
