package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// selection has the nodes and buckets for a rebalance or a plan.
type selection struct {
	Keep   []string `placeholder:"NODE" help:"Nodes that should hold data afterwards, comma-separated. Default: all nodes that the manager knows."`
	Remove []string `placeholder:"NODE" help:"Nodes to rebalance out, comma-separated. They leave the cluster, unless they hold buckets that --bucket doesn't list."`
	Bucket []string `placeholder:"BUCKET" help:"Buckets to rebalance, comma-separated, in this order. Default: all."`
}

func (s *selection) validate() error {
	if len(s.Keep) > 0 && len(s.Remove) > 0 {
		return badFlag("--remove", strings.Join(s.Remove, ","), "cannot be combined with --keep")
	}
	return nil
}

func (s *selection) request() client.RebalanceRequest {
	return client.RebalanceRequest{Keep: s.Keep, Remove: s.Remove, Buckets: s.Bucket}
}

type rebalanceCommand struct {
	managerFlags
	selection

	Add         []string `sep:"none" placeholder:"NAME=ADDR[,GROUP]" help:"Add this node to the cluster first; may be repeated."`
	Plan        string   `placeholder:"FILE" help:"Execute exactly this file from plan --out, unless the cluster has changed. Edited moves must still lead to its target map."`
	RebuildOnly bool     `help:"Only build the missing replicas, on the nodes that already have data."`
	Force       bool     `help:"Start even if nodes lack memory or disk space for their new copies."`
	AllowExpiry bool     `help:"Start even if moves would apply a bucket's maximum TTL to a default collection that outlives it."`
	AllowLoss   bool     `help:"Recreate lost vbuckets empty."`
	Detach      bool     `help:"Print the ID of the rebalance and return at once."`
	Standalone  bool     `help:"Work without a running manager: open the store named in the --config file, rebalance, and close it. Replication stops at the end."`

	add  []rebalance.Node
	plan *rebalance.Plan
}

func (c *rebalanceCommand) validate() error {
	if err := cmp.Or(c.managerFlags.validate(), c.selection.validate(), checkPath("--plan", c.Plan)); err != nil {
		return err
	}
	for _, text := range c.Add {
		node, err := parseNode("--add", text)
		if err != nil {
			return err
		}
		c.add = append(c.add, node)
	}
	if c.Standalone && (c.Detach || slices.Contains(c.typed, "--control")) {
		return badFlag("--standalone", "true", "needs --config, and cannot be combined with --control or --detach")
	}
	if c.RebuildOnly && (c.Plan != "" || len(c.Keep)+len(c.Remove)+len(c.Add) > 0) {
		return badFlag("--rebuild-only", "true", "cannot be combined with --keep, --remove, --add or --plan")
	}
	if c.Plan == "" {
		return nil
	}
	if len(c.Keep)+len(c.Remove)+len(c.Bucket)+len(c.Add) > 0 {
		return badFlag("--plan", c.Plan, "cannot be combined with --keep, --remove, --bucket or --add: the plan has its nodes and buckets")
	}
	text, err := textfile.Read(c.Plan, maxPlan)
	if err == nil {
		err = textfile.ParseJSON(text, &c.plan)
	}
	if err != nil {
		return badFlag("--plan", c.Plan, err.Error())
	}
	return nil
}

// maxPlan bounds a plan file, in bytes. It is four times what the control API accepts, which leaves
// room for indentation and for UTF-16.
const maxPlan = 256 << 20

// parseNode parses NAME=ADDR[,GROUP], the value of a flag.
func parseNode(flag, text string) (rebalance.Node, error) {
	name, rest, found := strings.Cut(text, "=")
	addr, group, _ := strings.Cut(rest, ",")
	host, _, err := net.SplitHostPort(addr)
	if !found || name == "" || err != nil || host == "" {
		return rebalance.Node{}, badFlag(flag, text, "must be NAME=HOST:PORT or NAME=HOST:PORT,GROUP")
	}
	return rebalance.Node{Name: name, Addr: addr, Group: group}, nil
}

func (c *rebalanceCommand) request() client.RebalanceRequest {
	request := c.selection.request()
	request.Add = c.add
	request.Plan = c.plan
	request.Force = c.Force
	request.RebuildOnly = c.RebuildOnly
	request.AllowExpiry = c.AllowExpiry
	request.AllowLoss = c.AllowLoss
	return request
}

func (c *rebalanceCommand) run(s streams) int {
	if c.Standalone {
		return c.standalone(s)
	}
	start := func(api *client.Client, ctx context.Context) (client.Started, error) {
		return api.Rebalance(ctx, c.request())
	}
	if c.Detach {
		return call(&c.managerFlags, s, start, func(screen *console.Console, started client.Started) {
			console.New(s.err, false).Warn(started.Warning)
			screen.Step(started.ID)
		})
	}
	status := c.follow(start, s)
	if status == exitComplete && len(c.Remove) > 0 && !c.JSON {
		// Ignore status errors: the rebalance has already succeeded.
		_ = call(&c.managerFlags, s, (*client.Client).Status, func(screen *console.Console, status client.Status) {
			screen.Removed(c.Remove, status.Buckets)
		})
	}
	return status
}

// follow starts a rebalance, and shows progress until it ends.
func (f *managerFlags) follow(start func(*client.Client, context.Context) (client.Started, error), s streams) int {
	api, err := f.client()
	if err != nil {
		return reportError(err, exitUsage, f.JSON, s)
	}
	defer api.Close()
	started, err := start(api, context.Background())
	if err != nil {
		return f.status(err, s)
	}
	console.New(s.err, false).Warn(started.Warning)
	status := f.show(rebalanceHandle{
		follow: func(ctx context.Context) iter.Seq2[client.Update, error] {
			if !started.Resumes {
				return api.Follow(ctx, started.ID)
			}
			return api.FollowOn(ctx, started.ID, func(why error) {
				fmt.Fprintf(s.err, "shearpin: %v; the rebalance will resume when a manager is back\n", why)
			})
		},
		stop: func(ctx context.Context) error {
			_, err := api.Stop(ctx, started.ID) // the report comes with the updates
			return err
		},
	}, s)
	if status == exitFailed && !f.JSON {
		f.advise(api, s)
	}
	return status
}

// advise prints what to do about any nodes that are down. It is called after a failed rebalance,
// because a rebalance can't move vbuckets off such nodes.
func (f *managerFlags) advise(api *client.Client, s streams) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if status, err := api.Status(ctx); err == nil { // on error, print only the report
		console.New(s.out, false).Down(status.Status)
	}
}

// rebalanceHandle follows and stops a rebalance, in the manager or in this process.
type rebalanceHandle struct {
	// follow yields updates until the rebalance or ctx ends.
	follow func(ctx context.Context) iter.Seq2[client.Update, error]
	// stop stops the rebalance and returns once it has ended.
	stop func(ctx context.Context) error
}

// show prints progress until the rebalance ends. The first signal stops the rebalance, and the
// second quits the command.
func (f *managerFlags) show(handle rebalanceHandle, s streams) int {
	human := s.out
	if f.JSON {
		human = s.err
	}
	screen := console.New(human, isTerminal(human))
	report, err := handle.watch(screen, s)
	if err != nil {
		return f.status(err, s)
	}
	printResult(s, f.JSON, report, (*console.Console).Report)
	switch report.Outcome {
	case rebalance.Complete:
		return exitComplete
	case rebalance.Stopped:
		return exitStopped
	}
	return exitFailed
}

// stopTimeout is the timeout for stopping a rebalance. The manager's own timeout is shorter, so
// that its more informative error arrives first.
const stopTimeout = 2 * client.Longest

// watch shows progress and returns the report.
func (h rebalanceHandle) watch(screen *console.Console, s streams) (*rebalance.Report, error) {
	ctx, quit := context.WithCancel(context.Background())
	defer quit()
	type received struct {
		update client.Update
		err    error
	}
	updates, stopped := make(chan received), make(chan error, 1)
	go func() {
		for update, err := range h.follow(ctx) {
			select {
			case updates <- received{update, err}:
			case <-ctx.Done():
				return
			}
		}
	}()
	moves := screen.Moves()
	defer moves.End()
	for stopping := false; ; {
		select {
		case n := <-updates:
			switch {
			case n.err != nil:
				return nil, n.err
			case n.update.Problem != nil:
				return nil, n.update.Problem
			case n.update.Report != nil:
				return n.update.Report, nil
			}
			moves.Show(*n.update.Progress)
		case err := <-stopped:
			if err != nil {
				return nil, fmt.Errorf("stop the rebalance: %w", err)
			}
		case <-s.signals:
			if stopping {
				return nil, fmt.Errorf("%w twice: exiting without waiting for the rebalance to stop", errInterrupted)
			}
			stopping = true
			screen.Step("stopping; interrupt again to quit at once")
			go func() {
				ctx, cancel := context.WithTimeout(ctx, stopTimeout)
				defer cancel()
				stopped <- h.stop(ctx)
			}()
		}
	}
}
