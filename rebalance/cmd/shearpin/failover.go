package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// failoverCommand fails nodes over.
type failoverCommand struct {
	managerFlags

	Nodes       []string `arg:"" name:"node" help:"The nodes to fail over. Name all that are down in one command."`
	Check       bool     `help:"Say what the failover would do, or why it would be refused. Nothing changes."`
	Graceful    bool     `help:"Move the active vbuckets off the nodes first, so that nothing is lost. The nodes must be up."`
	AllowUnsafe bool     `help:"Fail over even if some vbuckets have no complete copy on other nodes. This loses data."`
	Force       bool     `help:"Fail over healthy nodes even if the nodes that could replace them are all full and refusing writes."`
}

func (c *failoverCommand) validate() error {
	const why = "cannot be combined with --graceful"
	switch {
	case c.Graceful && c.AllowUnsafe:
		return badFlag("--allow-unsafe", true, why)
	case c.Graceful && c.Force:
		return badFlag("--force", true, why)
	}
	return c.managerFlags.validate()
}

func (c *failoverCommand) run(s streams) int {
	if c.Graceful && !c.Check {
		return c.follow(func(api *client.Client, ctx context.Context) (client.Started, error) {
			return api.GracefulFailover(ctx, c.Nodes)
		}, s)
	}
	failOver, show := (*client.Client).Failover, (*console.Console).Failover
	if c.Check {
		failOver, show = (*client.Client).CheckFailover, (*console.Console).CheckedFailover
	}
	if c.Graceful {
		show = (*console.Console).CheckedGracefulFailover
	}
	report, status := query(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Failover, error) {
		if c.Graceful {
			return api.CheckGracefulFailover(ctx, c.Nodes)
		}
		return failOver(api, ctx, rebalance.FailoverRequest{Nodes: c.Nodes, AllowUnsafe: c.AllowUnsafe, Force: c.Force})
	}, show)
	if status == exitComplete && len(report.Cause) > 0 {
		return exitFailed
	}
	return status
}
