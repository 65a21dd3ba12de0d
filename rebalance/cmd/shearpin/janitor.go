package main

import (
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// janitorCommand runs the janitor. Its exit status is 0 only if no problem is left.
type janitorCommand struct{ managerFlags }

func (c *janitorCommand) run(s streams) int {
	report, status := query(&c.managerFlags, s, (*client.Client).Janitor, (*console.Console).Janitor)
	if status == exitComplete && len(report.Problems) > 0 {
		return exitFailed
	}
	return status
}
