package main

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// reloadCommand makes the manager read its configuration again.
type reloadCommand struct{ managerFlags }

func (c *reloadCommand) run(_ []string, s streams) int {
	var done client.Reloaded
	var refused *client.Problem
	status := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ client.Reloaded, err error) {
		done, err = api.Reload(ctx)
		errors.As(err, &refused)
		return done, err
	}, (*console.Console).Reloaded)
	switch {
	case refused != nil && refused.Code == client.CodeBadConfig:
		return exitUsage
	case status == exitComplete && len(done.Errors) > 0:
		return exitFailed
	}
	return status
}
