package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// stopCommand stops the rebalance, or cancels a pending rebuild.
type stopCommand struct{ managerFlags }

func (c *stopCommand) run(_ []string, s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		if is, err := api.AutoFailover(ctx); err == nil && is.Rebuild != nil && !is.Rebuild.Running { // otherwise Stop says what is wrong
			if is, err = api.CancelRebuild(ctx); err != nil {
				return err
			}
			if status, err := api.Status(ctx); err == nil && status.Run == "" {
				shown(&c.managerFlags, s, is, (*console.Console).RebuildCancelled)
				return nil
			}
		}
		report, err := api.Stop(ctx, client.Current)
		if err == nil {
			shown(&c.managerFlags, s, report, (*console.Console).Report)
		}
		return err
	})
}
