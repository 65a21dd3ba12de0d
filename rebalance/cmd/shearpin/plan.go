package main

import (
	"cmp"
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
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
	offersRebuild := false
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Plan, error) {
		plan, err := api.Plan(ctx, c.request())
		if err == nil && c.Out != "" {
			err = writeJSON("--out", c.Out, plan)
		}
		if err == nil && !c.JSON {
			status, _ := api.Status(ctx) // without a status, the plan is printed without advice
			offersRebuild = slices.ContainsFunc(status.Advice, func(r rebalance.Remedy) bool { return r.Action == rebalance.ActionRebuild })
		}
		return plan, err
	}, func(screen *console.Console, plan *rebalance.Plan) {
		screen.Plan(plan)
		if offersRebuild {
			screen.Step(advice.RebuildFirst().String())
		}
	})
}
