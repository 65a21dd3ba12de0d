package main

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// promoteCommand resolves a conflict between the copies of a vbucket.
type promoteCommand struct {
	managerFlags

	Bucket string `arg:"" help:"The bucket."`
	VB     uint16 `arg:"" name:"vbucket" help:"The vbucket."`
	Node   string `arg:"" help:"The node whose copy becomes active. Clients lose writes that only other copies have. Those copies are kept until you let a rebalance delete them."`
}

func (c *promoteCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Promotion, error) {
		return api.Promote(ctx, c.Bucket, client.Promotion{VB: c.VB, Node: c.Node})
	}, fixedText[client.Promotion]("vb %d of %s is active on %s; %s builds its replicas",
		c.VB, c.Bucket, c.Node, advice.TooFewReplicas().Command))
}

// promoteKeptCommand makes diverged copies active.
type promoteKeptCommand struct {
	managerFlags
	confirmation

	Bucket   string   `arg:"" help:"The bucket."`
	Node     string   `arg:"" help:"The node whose diverged copies become active. The actives that they replace are not deleted: they become diverged copies in turn."`
	VBuckets []uint16 `name:"vbuckets" help:"Promote only these vbuckets. Default: every copy that has had more changes than the active since the two diverged."`
}

func (c *promoteKeptCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (copies rebalance.Divergence, err error) {
		err = c.confirmation.ask(ctx, c.Bucket, c.JSON, s, func(confirmed bool) (err error) {
			copies, err = api.PromoteKept(ctx, c.Bucket, rebalance.KeptPromotion{Node: c.Node, VBuckets: c.VBuckets, Confirm: confirmed})
			return err
		})
		return copies, err
	}, func(screen *console.Console, copies rebalance.Divergence) {
		screen.Step(fmt.Sprintf("before: %s", copies))
		screen.Step(fmt.Sprintf("these vbuckets of %s are now active on %s; %s builds their replicas",
			c.Bucket, c.Node, advice.TooFewReplicas().Command))
	})
}
