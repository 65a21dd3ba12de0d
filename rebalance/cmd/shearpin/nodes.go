package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
)

type nodesCommand struct {
	List   nodesListCommand   `cmd:"" default:"withargs" help:"Show the nodes of the cluster."`
	Add    nodesAddCommand    `cmd:"" help:"Add a node; the next rebalance moves vbuckets to it."`
	Edit   nodesEditCommand   `cmd:"" help:"Change the addresses, server group, weight or agent of a node."`
	Remove nodesRemoveCommand `cmd:"" help:"Remove a node that no bucket uses any more, after saving its diverged changes."`
	Retire nodesRetireCommand `cmd:"" help:"Remove nodes: rebalance them out if they are up, or fail them over if they have been down for 10 s. It is safe to repeat."`
}

// changedMember is the output of a command that may change a node: the node's new settings, and
// whether they differ from the old ones.
type changedMember struct {
	rebalance.Member

	Changed bool `json:"changed"`
}

// changedSince returns a node's current settings, and whether they differ from those in an earlier
// list of members.
func changedSince(before []rebalance.Member, now rebalance.Member) changedMember {
	return changedMember{now, !slices.Contains(before, now)}
}

func findMember(members []rebalance.Member, name string) (rebalance.Member, bool) {
	i := slices.IndexFunc(members, func(m rebalance.Member) bool { return m.Name == name })
	if i < 0 {
		return rebalance.Member{}, false
	}
	return members[i], true
}

type nodesListCommand struct{ managerFlags }

func (c *nodesListCommand) run(s streams) int {
	if c.JSON {
		return call(&c.managerFlags, s, (*client.Client).Nodes, nil)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, func(screen *console.Console, status client.Status) {
		screen.Nodes(status.Members, status.Nodes)
		screen.Down(status.Status)
	})
}

type nodesAddCommand struct {
	managerFlags
	creation

	Node       string `arg:"" placeholder:"NAME=ADDR[,GROUP]" help:"The node: NAME=ADDR[,GROUP]."`
	Agent      string `placeholder:"HOST:PORT" help:"The address of the node's agent. Without an agent, the manager runs the node's incoming replication."`
	External   string `placeholder:"HOST:PORT" help:"The node's address for clients that cannot reach its internal one, for example from outside its container network."`
	SystemPort int    `placeholder:"PORT" help:"The node's port for managers, agents and replication, on the host of its address."`
	node       rebalance.Node
}

func (c *nodesAddCommand) validate() (err error) {
	c.node, err = parseNode("node", c.Node)
	c.node.Agent = c.Agent
	c.node.External = c.External
	c.node.SystemPort = c.SystemPort
	return cmp.Or(c.managerFlags.validate(), err)
}

func (c *nodesAddCommand) run(s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		member, existed, err := c.add(ctx, api)
		if err != nil {
			return err
		}
		for _, suspect := range config.SuspectSettings(c.node, nil) {
			warnOn(s)(suspect.Why)
		}
		printResult(s, c.JSON, changedMember{member, !existed}, func(screen *console.Console, member changedMember) {
			if member.Membership == rebalance.FailedOver {
				screen.Step(fmt.Sprintf("%s is already a member, but was failed over; %s brings it back",
					c.node.Name, advice.FailedOver(c.node.Name).Command))
				return
			}
			if existed {
				screen.Step(c.node.Name + " is already a member")
				return
			}
			screen.Step(fmt.Sprintf("added %s; %s moves vbuckets to it", c.node.Name, advice.Added().Command))
			if node := c.awaitContact(ctx, api); mayBeStarting(node) {
				screen.Step(fmt.Sprintf("but %s is not up yet: %s", c.node.Name, node.Reason))
			} else if node.State == rebalance.NodeDown {
				screen.Step(fmt.Sprintf("but %s is down: %s", c.node.Name, node.Reason))
			}
		})
		return nil
	})
}

// add adds the node to the cluster, and reports whether it was already a member.
func (c *nodesAddCommand) add(ctx context.Context, api *client.Client) (member rebalance.Member, existed bool, err error) {
	find := func() (rebalance.Member, bool) {
		members, _ := api.Nodes(ctx) // if this fails, the manager's answer to the request counts
		return findMember(members, c.node.Name)
	}
	_, existed = find()
	member, refusal := api.AddNode(ctx, c.node)
	if !c.mayExist(refusal) {
		return member, existed, refusal
	}
	if member, existed = find(); !existed {
		return member, false, refusal
	}
	// The manager refuses to add a node twice unless all settings match, even those that the
	// command line omits. With --if-not-exists, only the given settings have to match.
	var found differences
	found.compare("address", member.Addr, c.node.Addr)
	found.compare("group", member.Group, cmp.Or(c.node.Group, member.Group))
	found.compare("agent", member.Agent, cmp.Or(c.Agent, member.Agent))
	found.compare("external address", member.External, cmp.Or(c.External, member.External))
	found.compare("system port", strconv.Itoa(member.SystemPort), strconv.Itoa(cmp.Or(c.SystemPort, member.SystemPort)))
	return member, true, found.refusal("node " + c.node.Name)
}

// firstContactTimeout is how long a command waits for the manager to reach a new node.
const firstContactTimeout = 3 * time.Second

func mayBeStarting(node rebalance.NodeStatus) bool {
	return node.State == rebalance.NodeDown &&
		(node.Problem == rebalance.NodeRefused || node.Problem == rebalance.NodeNoAgent || node.Problem == rebalance.NodeWarmingUp)
}

// awaitContact waits for the manager to reach the new node, and returns the node's last known
// status. It stops waiting after firstContactTimeout, or as soon as the node is down for a reason
// other than that it may still be starting.
func (c *nodesAddCommand) awaitContact(ctx context.Context, api *client.Client) (last rebalance.NodeStatus) {
	ctx, cancel := context.WithTimeout(ctx, firstContactTimeout)
	defer cancel()
	ticker := time.NewTicker(conditions.Interval)
	defer ticker.Stop()
	for {
		status, err := api.Status(ctx)
		if err != nil {
			return last // the node has been added anyway
		}
		for _, node := range status.Nodes {
			if node.Node == c.node.Name {
				last = node
			}
		}
		if last.State == rebalance.NodeUp || (last.State == rebalance.NodeDown && !mayBeStarting(last)) {
			return last
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return last
		}
	}
}

type nodesRemoveCommand struct {
	managerFlags
	deletion

	Name      string `arg:"" help:"The node."`
	AllowLoss bool   `help:"Remove it even if it may have data that no other node has, and that can't be saved."`
}

func (c *nodesRemoveCommand) run(s streams) int {
	type removal struct {
		Changed bool `json:"changed"`
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (removal, error) {
		err := api.RemoveNodeWith(ctx, c.Name, rebalance.Removal{AllowLoss: c.AllowLoss})
		if c.isAbsent(err, func() (bool, error) {
			members, err := api.Nodes(ctx)
			_, found := findMember(members, c.Name)
			return found, err
		}) {
			return removal{}, nil
		}
		return removal{Changed: true}, err
	}, func(screen *console.Console, done removal) {
		if done.Changed {
			screen.Step("removed " + c.Name + "; remove it from the configuration too")
		} else {
			screen.Step(c.Name + " is not a member")
		}
	})
}

// nodesEditCommand changes the settings of a node, or the addresses of several.
type nodesEditCommand struct {
	managerFlags

	Names      []string `arg:"" name:"name" help:"${edited_nodes}"`
	Addr       string   `placeholder:"HOST:PORT" help:"The node's new address. The node must be up there, with the same data, and stopped at the old one."`
	Group      *string  `help:"The node's server group; empty for none. Takes effect with the next rebalance."`
	Weight     *int     `help:"The node's share of the vbuckets, relative to other nodes. Takes effect with the next rebalance."`
	Agent      *string  `placeholder:"HOST:PORT" help:"The address of the node's agent. If it is empty, the manager runs the node's incoming replication."`
	External   *string  `placeholder:"HOST:PORT" help:"The node's address for clients that cannot reach --addr; empty for none."`
	SystemPort *int     `placeholder:"PORT" help:"The node's port for managers, agents and replication, on the host of --addr; 0 for none."`

	// moved has the address changes that were given as arguments instead of flags.
	moved map[string]rebalance.NodeEdit
}

func (c *nodesEditCommand) edit() rebalance.NodeEdit {
	return rebalance.NodeEdit{
		Addr: c.Addr, Group: c.Group, Weight: c.Weight, Agent: c.Agent, External: c.External, SystemPort: c.SystemPort,
	}
}

func (c *nodesEditCommand) validate() error {
	if c.Weight != nil && *c.Weight < 1 {
		return fmt.Errorf("--weight %d: must be 1 or more", *c.Weight)
	}
	if c.edit() != (rebalance.NodeEdit{}) {
		if len(c.Names) > 1 {
			return errors.New("--addr, --external, --system-port, --group, " +
				"--weight and --agent apply to a single node; use NAME=HOST:PORT to change the addresses of several")
		}
		return c.managerFlags.validate()
	}
	c.moved = map[string]rebalance.NodeEdit{}
	for _, arg := range c.Names {
		name, addresses, found := strings.CutLast(arg, "=")
		if !found {
			return errors.New("nothing to change: use --addr, --external, --system-port, --group, --weight or --agent")
		}
		addr, agent, both := strings.Cut(addresses, ",")
		edit := rebalance.NodeEdit{Addr: addr}
		if both {
			edit.Agent = &agent
		}
		c.moved[name] = edit
	}
	return c.managerFlags.validate()
}

func (c *nodesEditCommand) run(s streams) int {
	changed := func(screen *console.Console, member changedMember) {
		format := "changed %s: address %s, group %q, weight %d"
		if !member.Changed {
			format = "%s is unchanged: address %s, group %q, weight %d"
		}
		screen.Step(fmt.Sprintf(format, member.Name, member.Addr, member.Group, max(member.Weight, 1)))
	}
	if c.moved != nil {
		return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (all []changedMember, err error) {
			before, _ := api.Nodes(ctx) // if this fails, the edit counts as a change
			members, err := api.EditNodes(ctx, c.moved)
			for _, member := range members {
				all = append(all, changedSince(before, member))
			}
			return all, err
		}, func(screen *console.Console, members []changedMember) {
			for _, member := range members {
				changed(screen, member)
			}
		})
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (changedMember, error) {
		before, _ := api.Nodes(ctx) // if this fails, the edit counts as a change
		member, err := api.EditNode(ctx, c.Names[0], c.edit())
		return changedSince(before, member), err
	}, func(screen *console.Console, member changedMember) {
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
		if c.SystemPort != nil {
			screen.Step("managers, agents and replication reach it at " + member.SystemAddr())
		}
		if c.Group != nil || c.Weight != nil {
			screen.Step("the next rebalance moves copies")
		}
	})
}
