package main

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// autoFailoverCommand says which nodes would be failed over.
type (
	autoFailoverCommand struct {
		Show  autoFailoverShowCommand  `cmd:"" default:"withargs" help:"Show the conditions, and whether nodes would be failed over now."`
		Watch autoFailoverWatchCommand `cmd:"" help:"Tell in the status, events and metrics which nodes would be failed over, or why not."`
		Off   autoFailoverOffCommand   `cmd:"" help:"End the watch."`
	}
	autoFailoverShowCommand  struct{ managerFlags }
	autoFailoverWatchCommand struct {
		managerFlags

		After    time.Duration `default:"2m" help:"How long nodes must have been down; 5s to 1h (${default})."`
		MaxNodes int           `default:"1" help:"The maximum number of nodes; at most 100 (${default})."`
	}
	autoFailoverOffCommand struct{ managerFlags }
)

func (c *autoFailoverShowCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, (*client.Client).AutoFailover, (*console.Console).AutoFailover)
}

func (c *autoFailoverWatchCommand) run(_ []string, s streams) int {
	return c.conditions(rebalance.AutoFailoverSettings{
		Mode: rebalance.AutoFailoverWatch, After: rebalance.Seconds(c.After.Seconds()), MaxNodes: c.MaxNodes,
	}, s)
}

func (c *autoFailoverOffCommand) run(_ []string, s streams) int {
	return c.conditions(rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOff}, s)
}

func (f *managerFlags) conditions(wanted rebalance.AutoFailoverSettings, s streams) int {
	return call(f, s, func(api *client.Client, ctx context.Context) (rebalance.AutoFailover, error) {
		return api.SetAutoFailover(ctx, wanted)
	}, (*console.Console).AutoFailover)
}
