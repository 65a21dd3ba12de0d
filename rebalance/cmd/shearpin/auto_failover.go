package main

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

type (
	autoFailoverCommand struct {
		Show  autoFailoverShowCommand  `cmd:"" help:"Show the settings, and whether nodes that are down now will be failed over."`
		Set   autoFailoverSetCommand   `cmd:"" default:"withargs" help:"Change settings without turning automatic failover on or off. Without settings, this is the same as show."`
		On    autoFailoverOnCommand    `cmd:"" help:"Fail over nodes that stay down when it is safe, and rebuild their replicas. Settings that you omit keep their values."`
		Watch autoFailoverWatchCommand `cmd:"" help:"Dry run: fail nothing over, but report each decision and its reason in the status, events and metrics."`
		Off   autoFailoverOffCommand   `cmd:"" help:"Turn off automatic failover."`
		Reset autoFailoverResetCommand `cmd:"" help:"Reset the count of automatic failovers to 0, so that more are allowed."`
	}
	autoFailoverShowCommand  struct{ managerFlags }
	autoFailoverSetCommand   struct{ autoFailoverFlags }
	autoFailoverOnCommand    struct{ autoFailoverFlags }
	autoFailoverWatchCommand struct{ autoFailoverFlags }
	autoFailoverOffCommand   struct{ managerFlags }
	autoFailoverResetCommand struct{ managerFlags }
)

type autoFailoverFlags struct {
	managerFlags

	After         config.Duration `placeholder:"T" help:"How long a node must be down before it is failed over: 1s to 1h. Initially 2m."`
	MaxNodes      *int            `placeholder:"N" help:"How many failovers may be waiting for a rebuild or a return: 1 to 100. Initially 1."`
	RebuildAfter  config.Period   `placeholder:"T" help:"How long to wait after a failover before rebuilding replicas: 1s to 24h, or never. Initially 1m."`
	AddBackAfter  config.Period   `placeholder:"T" help:"How long an automatically failed-over node must be healthy to be added back: 1s to 24h, or never. Initially never."`
	KeepDurable   *bool           `negatable:"" help:"Refuse the failover if a durable write might exist only on the nodes that are down. Initially on."`
	StopRebalance *bool           `negatable:"" help:"Let an automatic failover stop a running rebalance. Initially on."`
	DiskPeriod    config.Period   `placeholder:"T" help:"A node is down if its disk has errors for 60 % of this time, or hangs throughout: 5s to 1h, or never. Initially never."`
	HandOver      *bool           `negatable:"" help:"Move a node's actives away before its engine is stopped cleanly. Needs --add-back-after. Initially off."`
}

func (f *autoFailoverFlags) validate() error {
	if f.MaxNodes != nil && *f.MaxNodes == 0 { // the manager would treat 0 as not set
		return errors.New("--max-nodes 0: must be 1 to 100")
	}
	return f.managerFlags.validate()
}

func (c *autoFailoverShowCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).AutoFailover, (*console.Console).AutoFailover)
}

func (c *autoFailoverSetCommand) run(s streams) int { return c.set("", s) }

func (c *autoFailoverOnCommand) run(s streams) int { return c.set("on", s) }

func (c *autoFailoverWatchCommand) run(s streams) int { return c.set("watch", s) }

func (c *autoFailoverOffCommand) run(s streams) int {
	return (&autoFailoverFlags{managerFlags: c.managerFlags}).set("off", s)
}

func (c *autoFailoverResetCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).ResetAutoFailover, (*console.Console).AutoFailover)
}

func (f *autoFailoverFlags) set(mode string, s streams) int {
	wanted := config.AutoFailover{
		Mode: mode, After: f.After, RebuildAfter: f.RebuildAfter, KeepDurable: f.KeepDurable,
		StopRebalance: f.StopRebalance, DiskPeriod: f.DiskPeriod,
		AddBackAfter: f.AddBackAfter, HandOver: f.HandOver,
	}
	if f.MaxNodes != nil {
		wanted.MaxNodes = *f.MaxNodes
	}
	return call(&f.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.AutoFailover, error) {
		if wanted == (config.AutoFailover{}) {
			return api.AutoFailover(ctx)
		}
		return api.SetAutoFailover(ctx, wanted.Settings())
	}, (*console.Console).AutoFailover)
}
