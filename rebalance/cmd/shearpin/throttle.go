package main

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
)

// throttleCommand shows or changes the limits of rebalances.
type throttleCommand struct {
	managerFlags

	MovesPerNode   *int         `placeholder:"N" help:"Maximum number of concurrent moves per node; 0 uses the configured limits."`
	BytesPerSecond *config.Rate `placeholder:"RATE" help:"Limit on the average replication traffic from vbucket moves, such as 20MiB/s; 0 means no limit. Moves that are already running can exceed it."`
}

func (c *throttleCommand) validate() error {
	if c.MovesPerNode != nil && *c.MovesPerNode < 0 {
		return &demo.FlagError{Flag: "--moves-per-node", Value: fmt.Sprint(*c.MovesPerNode), Why: "must be 0 or more"}
	}
	return c.managerFlags.validate()
}

func (c *throttleCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.Throttle, error) {
		now, err := api.Throttle(ctx)
		if err != nil || c.MovesPerNode == nil && c.BytesPerSecond == nil {
			return now, err
		}
		if c.MovesPerNode != nil {
			now.MovesPerNode = *c.MovesPerNode
		}
		if c.BytesPerSecond != nil {
			now.BytesPerSecond = int64(*c.BytesPerSecond)
		}
		return api.SetThrottle(ctx, now)
	}, (*console.Console).Throttle)
}
