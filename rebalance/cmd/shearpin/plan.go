package main

import (
	"cmp"
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// planCommand shows what a rebalance would do.
type planCommand struct {
	managerFlags
	selection

	Out string `placeholder:"FILE" help:"Also write the plan to FILE, for shearpin rebalance --plan."`
}

func (c *planCommand) validate() error {
	return cmp.Or(c.managerFlags.validate(), c.selection.validate(), checkPath("--out", c.Out))
}

func (c *planCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Plan, error) {
		plan, err := api.Plan(ctx, c.request())
		if err == nil && c.Out != "" {
			err = writeJSON("--out", c.Out, plan)
		}
		return plan, err
	}, (*console.Console).Plan)
}
