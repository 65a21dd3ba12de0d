package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// reportsCommand shows recent rebalances and automatic failovers.
type reportsCommand struct {
	managerFlags

	ID string `arg:"" optional:"" help:"Show the full report of this rebalance. Default: one line for each stored report."`
}

func (c *reportsCommand) run(s streams) int {
	if c.ID == "" {
		var incidents []cluster.Incident
		return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ []rebalance.Report, err error) {
			if incidents, err = api.Incidents(ctx); err != nil {
				return nil, err
			}
			return api.Reports(ctx)
		}, func(screen *console.Console, reports []rebalance.Report) {
			screen.Reports(reports)
			screen.Incidents(incidents)
		})
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Report, error) {
		return api.Report(ctx, c.ID)
	}, func(screen *console.Console, report *rebalance.Report) { screen.WholeReport(*report) })
}
