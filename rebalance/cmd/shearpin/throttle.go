package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// throttleCommand shows or changes the limits of rebalances.
type throttleCommand struct {
	managerFlags

	MovesPerNode   *int         `placeholder:"N" help:"Maximum number of concurrent moves per node; 0 uses the configured limits."`
	BytesPerSecond *config.Rate `placeholder:"RATE" help:"Limit on the average traffic of moves, such as 20MiB/s; 0 means none. Moves that are already running can exceed it."`
}

func (c *throttleCommand) validate() error {
	if c.MovesPerNode != nil && *c.MovesPerNode < 0 {
		return badFlag("--moves-per-node", *c.MovesPerNode, "must be 0 or more")
	}
	return c.managerFlags.validate()
}

func (c *throttleCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.Throttle, error) {
		edit := client.ThrottleEdit{MovesPerNode: c.MovesPerNode, BytesPerSecond: (*int64)(c.BytesPerSecond)}
		switch {
		case edit == client.ThrottleEdit{}:
			return api.Throttle(ctx)
		case edit.MovesPerNode != nil && edit.BytesPerSecond != nil:
			return api.SetThrottle(ctx, rebalance.Throttle{MovesPerNode: *edit.MovesPerNode, BytesPerSecond: *edit.BytesPerSecond})
		}
		return api.EditThrottle(ctx, edit)
	}, (*console.Console).Throttle)
}
