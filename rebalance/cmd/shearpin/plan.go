package main

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// planCommand shows what a rebalance would do.
type planCommand struct {
	managerFlags
	choice

	Out string `placeholder:"FILE" help:"Also write the plan to FILE, for shearpin rebalance --plan."`
}

func (c *planCommand) validate() error {
	return cmp.Or(c.managerFlags.validate(), c.choice.validate(), checkPath("--out", c.Out))
}

func (c *planCommand) run(_ []string, s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		plan, err := api.Plan(ctx, c.request())
		if err != nil {
			return err
		}
		if c.Out != "" {
			text, err := json.Marshal(plan)
			if err != nil {
				return err
			}
			if err := writeWhole("--out", c.Out, append(text, '\n'), 0o644); err != nil {
				return err
			}
		}
		shown(&c.managerFlags, s, plan, (*console.Console).Plan)
		return nil
	})
}
