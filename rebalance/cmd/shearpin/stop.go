package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// stopCommand stops the rebalance, or cancels a pending rebuild.
type stopCommand struct{ managerFlags }

func (c *stopCommand) run(s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		// An error is ignored here, because Stop below reports the problem.
		if auto, err := api.AutoFailover(ctx); err == nil && auto.Rebuild != nil && !auto.Rebuild.Running {
			if auto, err = api.CancelRebuild(ctx); err != nil {
				return err
			}
			if status, err := api.Status(ctx); err == nil && status.Run == "" {
				printResult(s, c.JSON, auto, (*console.Console).RebuildCancelled)
				return nil
			}
		}
		report, err := api.Stop(ctx, client.Current)
		if err == nil {
			printResult(s, c.JSON, report, (*console.Console).Report)
		}
		return err
	})
}
