package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// nodesEditCommand changes what the manager knows of a node, or the addresses of several.
type nodesEditCommand struct {
	managerFlags

	Names    []string `arg:"" name:"name" help:"The node's name. Or, without flags, NAME=HOST:PORT for each node that has a new address. All change at once, so nodes can swap addresses."`
	Addr     string   `placeholder:"HOST:PORT" help:"Where the node is now. It must be up, with the same data."`
	Group    *string  `help:"Its server group; empty for none. The next rebalance moves copies."`
	Weight   *int     `help:"Its share of the copies relative to other nodes. The next rebalance moves copies."`
	Agent    *string  `placeholder:"HOST:PORT" help:"The address of the node's agent. If it is empty, the manager replicates into the node."`
	External *string  `placeholder:"HOST:PORT" help:"Its address for clients that cannot reach --addr; empty for none."`

	// moved are the nodes without flags.
	moved map[string]rebalance.NodeEdit
}

func (c *nodesEditCommand) edit() rebalance.NodeEdit {
	return rebalance.NodeEdit{Addr: c.Addr, Group: c.Group, Weight: c.Weight, Agent: c.Agent, External: c.External}
}

func (c *nodesEditCommand) validate() error {
	if c.Weight != nil && *c.Weight < 1 {
		return fmt.Errorf("--weight %d: must be 1 or more", *c.Weight)
	}
	if c.edit() != (rebalance.NodeEdit{}) {
		if len(c.Names) > 1 {
			return errors.New("--addr, --external, --group, --weight and --agent are for one node; use NAME=HOST:PORT to move several")
		}
		return c.managerFlags.validate()
	}
	c.moved = map[string]rebalance.NodeEdit{}
	for _, arg := range c.Names {
		i := strings.LastIndexByte(arg, '=')
		if i < 0 {
			return errors.New("nothing to change: use --addr, --external, --group, --weight or --agent")
		}
		c.moved[arg[:i]] = rebalance.NodeEdit{Addr: arg[i+1:]}
	}
	return c.managerFlags.validate()
}

func (c *nodesEditCommand) run(_ []string, s streams) int {
	changed := func(screen *console.Console, member rebalance.Member) {
		screen.Step(fmt.Sprintf("changed %s: address %s, group %q, weight %d", member.Name, member.Addr, member.Group, max(member.Weight, 1)))
	}
	if c.moved != nil {
		return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) ([]rebalance.Member, error) {
			return api.EditNodes(ctx, c.moved)
		}, func(screen *console.Console, members []rebalance.Member) {
			for _, member := range members {
				changed(screen, member)
			}
		})
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.Member, error) {
		return api.EditNode(ctx, c.Names[0], c.edit())
	}, func(screen *console.Console, member rebalance.Member) {
		changed(screen, member)
		switch {
		case c.Agent != nil && *c.Agent != "":
			screen.Step(fmt.Sprintf("its agent at %s replicates into it", *c.Agent))
		case c.Agent != nil:
			screen.Step("the manager replicates into it")
		}
		if c.External != nil {
			screen.Step("clients outside reach it at " + cmp.Or(member.External, member.Addr))
		}
		if c.Group != nil || c.Weight != nil {
			screen.Step("the next rebalance moves copies")
		}
	})
}
