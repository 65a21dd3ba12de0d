package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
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
	if c.Graceful && c.Check {
		return &demo.FlagError{Flag: "--check", Value: "true", Why: "cannot be combined with --graceful"}
	}
	if c.Graceful && c.AllowUnsafe {
		return &demo.FlagError{Flag: "--allow-unsafe", Value: "true", Why: "cannot be combined with --graceful"}
	}
	if c.Graceful && c.Force {
		return &demo.FlagError{Flag: "--force", Value: "true", Why: "cannot be combined with --graceful"}
	}
	return c.managerFlags.validate()
}

func (c *failoverCommand) run(_ []string, s streams) int {
	if c.Graceful {
		return c.follow(func(api *client.Client, ctx context.Context) (client.Started, error) {
			return api.GracefulFailover(ctx, c.Nodes)
		}, s)
	}
	failOver, show := (*client.Client).Failover, (*console.Console).Failover
	if c.Check {
		failOver, show = (*client.Client).CheckFailover, (*console.Console).ForetoldFailover
	}
	var report client.Failover
	status := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ client.Failover, err error) {
		report, err = failOver(api, ctx, rebalance.FailoverRequest{Nodes: c.Nodes, AllowUnsafe: c.AllowUnsafe, Force: c.Force})
		return report, err
	}, show)
	if status == exitComplete && len(report.Cause) > 0 {
		return exitFailed
	}
	return status
}

// addBackCommand adds back a node that was failed over.
type addBackCommand struct {
	managerFlags

	Node            string         `arg:"" help:"The node."`
	DiscardDiverged bool           `help:"Let the next rebalance delete this node's diverged copies, which hold writes that were not replicated before the failover. It saves those writes first. Without this flag, such a rebalance is refused."`
	Timeout         *time.Duration `help:"Wait this long for the node to answer and its copies to be ready (2m, with --while-loading)."`
	WhileLoading    bool           `help:"After the timeout, wait again as long as the node makes progress in loading its data."`
	NoWait          bool           `help:"Fail at once if the node does not answer, and do not wait for its copies."`
}

// longestAddBack is half of what the manager allows for the whole request.
const longestAddBack = client.Longest / 2

func (c *addBackCommand) validate() error {
	if c.Timeout == nil {
		c.Timeout, c.WhileLoading = new(2*time.Minute), true
	}
	if *c.Timeout <= 0 || *c.Timeout > longestAddBack {
		return &demo.FlagError{Flag: "--timeout", Value: c.Timeout.String(), Why: fmt.Sprintf("must be more than 0, and at most %v", longestAddBack)}
	}
	return c.managerFlags.validate()
}

// silentFor is how long a command may wait before it prints what it is waiting for.
const silentFor = 2 * time.Second

func (c *addBackCommand) run(_ []string, s streams) int {
	request := client.AddBack{DiscardDiverged: c.DiscardDiverged}
	if !c.NoWait {
		request.WaitSeconds = c.Timeout.Seconds()
		if !c.JSON {
			defer time.AfterFunc(silentFor, func() { fmt.Fprintf(s.err, "waiting for %s, for up to %v\n", c.Node, *c.Timeout) }).Stop()
		}
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.AddedBack, error) {
		return c.addBack(ctx, api, request, s)
	}, func(screen *console.Console, done client.AddedBack) { screen.Step(addedBack(c.Node, done)) })
}

// addBack repeats the request while the node's warm-up makes progress, because the manager limits the duration of a request.
func (c *addBackCommand) addBack(ctx context.Context, api *client.Client, request client.AddBack, s streams) (client.AddedBack, error) {
	var watch stall.Watch[string]
	watch.Advanced("")
	for {
		done, err := api.AddBack(ctx, c.Node, request)
		if c.NoWait || !c.WhileLoading || !errors.As(err, new(*client.Problem)) {
			return done, err
		}
		status, unknown := api.Status(ctx)
		loading := "" // the end of a warm-up is progress too
		for _, n := range status.Nodes {
			if n.Node == c.Node && n.Problem == rebalance.NodeWarmingUp {
				loading = n.Reason
			}
		}
		if unknown != nil || !watch.Advanced(loading) {
			return done, err
		}
		if loading != "" && !c.JSON {
			fmt.Fprintf(s.err, "still waiting for %s: %s\n", c.Node, printable.Line(loading))
		}
	}
}

// addedBack describes the result for people.
func addedBack(node string, done client.AddedBack) string {
	text := node + " is active again; the next rebalance reuses its copies"
	if done.Was == rebalance.Active {
		text = node + " was active already"
	}
	if done.DiscardDiverged {
		text += "; the next rebalance deletes its copies that hold data missing on the active; " +
			cmp.Or(done.Diverged, "none are known yet, and its report will say how much it has deleted")
	}
	return text
}

// promoteCommand resolves a conflict between the copies of a vbucket.
type promoteCommand struct {
	managerFlags

	Bucket string `arg:"" help:"The bucket."`
	VB     uint16 `arg:"" name:"vbucket" help:"The vbucket."`
	Node   string `arg:"" help:"The node whose copy becomes active. Clients lose writes that only other copies have. Those copies are kept until you let a rebalance delete them."`
}

func (c *promoteCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Promotion, error) {
		return api.Promote(ctx, c.Bucket, client.Promotion{VB: c.VB, Node: c.Node})
	}, saying[client.Promotion]("vb %d of %s is active on %s; %s builds its replicas", c.VB, c.Bucket, c.Node, advice.TooFewReplicas().Command))
}

// promoteKeptCommand makes kept copies active.
type promoteKeptCommand struct {
	managerFlags
	confirmation

	Bucket   string   `arg:"" help:"The bucket."`
	Node     string   `arg:"" help:"The node whose diverged copies become active. The actives that they replace are not deleted: they become diverged copies in turn."`
	VBuckets []uint16 `name:"vbuckets" help:"Promote only the copies of these vbuckets. Default: every copy that has had more changes than the current active since the two diverged."`
}

func (c *promoteKeptCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (copies rebalance.Divergence, err error) {
		err = c.confirmation.ask(ctx, c.Bucket, c.JSON, s, func(confirmed bool) (err error) {
			copies, err = api.PromoteKept(ctx, c.Bucket, rebalance.KeptPromotion{Node: c.Node, VBuckets: c.VBuckets, Confirm: confirmed})
			return err
		})
		return copies, err
	}, func(screen *console.Console, copies rebalance.Divergence) {
		screen.Step(fmt.Sprintf("before: %s", copies))
		screen.Step(fmt.Sprintf("these vbuckets of %s are now active on %s; %s builds their replicas", c.Bucket, c.Node, advice.TooFewReplicas().Command))
	})
}

// Commands that control a running rebalance or its retry.
type (
	pauseCommand     struct{ managerFlags }
	resumeCommand    struct{ managerFlags }
	abortMoveCommand struct {
		managerFlags

		Bucket string `arg:"" help:"The bucket."`
		VB     uint16 `arg:"" name:"vbucket" help:"The vbucket."`
	}
	retryCommand struct {
		Show   retryShowCommand   `cmd:"" default:"withargs" help:"Show the pending retry."`
		Cancel retryCancelCommand `cmd:"" help:"Cancel the pending retry."`
	}
	retryShowCommand   struct{ managerFlags }
	retryCancelCommand struct{ managerFlags }
)

func (c *pauseCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Started, error) {
		return api.Pause(ctx, client.Current)
	}, saying[client.Started]("paused: moves in progress finish, no new ones start; %s continues", advice.Paused().Command))
}

func (c *resumeCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Started, error) {
		return api.Resume(ctx, client.Current)
	}, saying[client.Started]("resumed"))
}

func (c *abortMoveCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Move, error) {
		return api.AbortMove(ctx, client.Current, client.Move{Bucket: c.Bucket, VB: c.VB})
	}, saying[client.Move]("aborted the move of vb %d of %s; the others continue", c.VB, c.Bucket))
}

func (c *retryShowCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, (*client.Client).PendingRetry, func(screen *console.Console, p *rebalance.PendingRetry) {
		switch p.State {
		case rebalance.RetryPending:
			screen.Step(fmt.Sprintf("rebalance %s will be retried in %.0f s; %d attempts left", p.RebalanceID, float64(p.RetryAfter), p.AttemptsRemaining))
		case rebalance.RetryInProgress:
			screen.Step(fmt.Sprintf("rebalance %s is being retried; %d attempts left", p.RebalanceID, p.AttemptsRemaining))
		default:
			screen.Step(strings.ReplaceAll(string(rebalance.RetryNotPending), "_", " "))
		}
	})
}

func (c *retryCancelCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (struct{}, error) {
		return struct{}{}, api.CancelRetry(ctx)
	}, saying[struct{}]("no retry is pending"))
}
