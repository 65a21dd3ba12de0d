package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
)

// engineCommand becomes the daemon of a real KV engine, or runs the embedded node in its place.
type engineCommand struct {
	Config string `default:"agent.yaml" placeholder:"FILE" help:"The agent's configuration (${default}). Its daemon section describes the engine."`
}

func (c *engineCommand) validate() error { return checkPath("--config", c.Config) }

func (c *engineCommand) run(_ []string, s streams) int {
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	engine, err := file.DaemonConfig()
	if err != nil {
		return fail(fmt.Errorf("%s: %w", c.Config, err), exitUsage, s)
	}
	if engine.Command != daemon.Embedded {
		return fail(engine.Become(context.Background()), exitFailed, s)
	}
	collectOften()
	ctx, done := interruptible(s)
	defer done()
	if err := engine.RunEmbedded(ctx, file.Node, slog.New(slog.NewTextHandler(s.err, nil))); err != nil {
		return fail(err, exitFailed, s)
	}
	return exitComplete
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
