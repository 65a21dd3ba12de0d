package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// janitorCommand runs the janitor. Its exit status is 0 only if no problem is left.
type janitorCommand struct{ managerFlags }

func (c *janitorCommand) run(_ []string, s streams) int {
	var report client.Janitor
	status := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ client.Janitor, err error) {
		report, err = api.Janitor(ctx)
		return report, err
	}, (*console.Console).Janitor)
	if status == exitComplete && len(report.Problems) > 0 {
		return exitFailed
	}
	return status
}
