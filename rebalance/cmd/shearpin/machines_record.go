package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// recordReplacementCommand is a step of the plans that replace or retire machines.
type recordReplacementCommand struct {
	managerFlags

	Finished bool `help:"Clear the record instead."`
}

func (c *recordReplacementCommand) run(s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		return api.SetReplacement(ctx, cluster.Replacement{Unfinished: !c.Finished})
	})
}
