package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// longestAddBack is the largest --timeout that the add-back command accepts. The wait must fit
// within the manager's own timeout for an API request, so it is limited to half of that.
const longestAddBack = client.Longest / 2

// addBackCommand adds back a node that was failed over.
type addBackCommand struct {
	managerFlags

	Node            string         `arg:"" help:"The node."`
	DiscardDiverged bool           `help:"${discard_diverged}"`
	Timeout         *time.Duration `help:"Wait this long for the node to answer and its copies to be ready (2m, with --while-loading)."`
	WhileLoading    bool           `help:"After the timeout, wait again as long as the node makes progress in loading its data."`
	NoWait          bool           `help:"Fail at once if the node does not answer, and do not wait for its copies."`
}

func (c *addBackCommand) validate() error {
	if c.Timeout == nil {
		c.Timeout, c.WhileLoading = new(2*time.Minute), true
	}
	if *c.Timeout <= 0 || *c.Timeout > longestAddBack {
		return badFlag("--timeout", c.Timeout, fmt.Sprintf("must be more than 0, and at most %v", longestAddBack))
	}
	return c.managerFlags.validate()
}

func (c *addBackCommand) run(s streams) int {
	request := client.AddBack{DiscardDiverged: c.DiscardDiverged}
	if !c.NoWait {
		request.WaitSeconds = c.Timeout.Seconds()
		if !c.JSON {
			defer time.AfterFunc(quietPeriod, func() { fmt.Fprintf(s.err, "waiting for %s, for up to %v\n", c.Node, *c.Timeout) }).Stop()
		}
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.AddedBack, error) {
		return c.addBack(ctx, api, request, s)
	}, func(screen *console.Console, done client.AddedBack) { screen.Step(addedBack(c.Node, done)) })
}

// addBack asks the manager to add the node back. The request can time out while the node is still
// loading its buckets from disk. With --while-loading, addBack then retries for as long as the
// loading makes progress.
func (c *addBackCommand) addBack(ctx context.Context, api *client.Client, request client.AddBack, s streams) (client.AddedBack, error) {
	var watch stall.Watch[string]
	watch.Advanced("")
	for {
		done, err := api.AddBack(ctx, c.Node, request)
		if c.NoWait || !c.WhileLoading || !errors.As(err, new(*client.Problem)) {
			return done, err
		}
		status, statusErr := api.Status(ctx)
		loading := "" // the end of a warm-up is progress too
		for _, n := range status.Nodes {
			if n.Node == c.Node && n.Problem == rebalance.NodeWarmingUp {
				loading = n.Reason
			}
		}
		if statusErr != nil || !watch.Advanced(loading) {
			return done, err
		}
		if loading != "" && !c.JSON {
			fmt.Fprintf(s.err, "still waiting for %s: %s\n", c.Node, printable.Line(loading))
		}
	}
}

// addedBack returns a human-readable description of the result of adding back node.
func addedBack(node string, done client.AddedBack) string {
	text := node + " is active again; the next rebalance reuses its copies"
	if done.Was == rebalance.Active {
		text = node + " was active already"
	}
	if done.DiscardDiverged {
		text += "; the next rebalance deletes its copies that hold data missing on the active; " +
			cmp.Or(done.Diverged, "none are known yet, and the rebalance report will show how much was deleted")
	}
	return text
}
