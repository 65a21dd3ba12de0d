package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// reloadCommand makes the manager read its configuration again.
type reloadCommand struct{ managerFlags }

func (c *reloadCommand) run(s streams) int {
	var invalid bool
	done, status := query(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Reloaded, error) {
		done, err := api.Reload(ctx)
		invalid = hasCode(err, client.CodeBadConfig)
		return done, err
	}, (*console.Console).Reloaded)
	switch {
	case invalid:
		return exitUsage
	case status == exitComplete && len(done.Errors) > 0:
		return exitFailed
	}
	return status
}
