package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// maintenanceCommand manages maintenance windows, in which the manager takes no automatic action.
type (
	maintenanceCommand struct {
		Show maintenanceShowCommand `cmd:"" default:"withargs" help:"Show whether a maintenance window is open."`
		On   maintenanceOnCommand   `cmd:"" help:"Suspend the janitor, automatic failover, retries, compaction and automatic bucket creation for a time. Replication continues."`
		Off  maintenanceOffCommand  `cmd:"" help:"End the maintenance window now, and resume automatic work."`
	}
	maintenanceShowCommand struct{ managerFlags }
	maintenanceOnCommand   struct {
		managerFlags

		For time.Duration `required:"" placeholder:"TIME" help:"The length of the window, such as 30m or 2h; at most 168h."`
	}
	maintenanceOffCommand struct{ managerFlags }
)

func (c *maintenanceShowCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).Maintenance, (*console.Console).Maintenance)
}

func (c *maintenanceOnCommand) validate() error {
	return cmp.Or(checkPositive("--for", c.For), c.managerFlags.validate())
}

func (c *maintenanceOnCommand) run(s streams) int {
	exit := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Maintenance, error) {
		return api.StartMaintenance(ctx, c.For)
	}, (*console.Console).Maintenance)
	if exit == exitComplete && !c.JSON {
		fmt.Fprintln(s.err, "warning: an engine that stops in this window won't hand over, and its vbuckets stay offline "+
			"until it is back and the window has ended, or you run the janitor. To reboot one machine at a time, use no window")
	}
	return exit
}

func (c *maintenanceOffCommand) run(s streams) int {
	var auto cluster.AutoFailover
	exit := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (window client.Maintenance, err error) {
		if window, err = api.EndMaintenance(ctx); err == nil {
			auto, err = api.AutoFailover(ctx)
		}
		return window, err
	}, (*console.Console).Maintenance)
	for _, node := range *cmp.Or(auto.Unfenced, new([]string)) {
		fmt.Fprintf(s.err, "warning: the agent of %s hasn't confirmed that the window has ended, so it won't fence its node. "+
			"While it can't be reached, %[1]s isn't failed over automatically before the window's planned end\n", printable.Line(node))
	}
	return exit
}
