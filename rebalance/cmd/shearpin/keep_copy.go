package main

import (
	"cmp"
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// keepCopyCommand resolves differences between the documents of a vbucket's copies.
type keepCopyCommand struct {
	managerFlags
	confirmation

	Bucket    string `arg:"" help:"The bucket."`
	Node      string `arg:"" help:"The node whose copies are right. They become active. The other copies are saved to files, and then rebuilt."`
	VBuckets  string `name:"vbuckets" required:"" placeholder:"RANGES" help:"The vbuckets, such as 0-99,512."`
	AllowLoss bool   `help:"Accept that the node's unreadable documents are lost, and give up copies that have left their chains."`
	vbs       []uint16
}

func (c *keepCopyCommand) validate() (err error) {
	c.vbs, err = parseVBuckets(c.VBuckets)
	return cmp.Or(err, c.managerFlags.validate())
}

func (c *keepCopyCommand) run(s streams) int {
	return c.follow(func(api *client.Client, ctx context.Context) (started client.Started, err error) {
		err = c.confirmation.ask(ctx, c.Bucket, c.JSON, s, func(confirmed bool) (err error) {
			choice := rebalance.CopyChoice{Node: c.Node, VBuckets: c.vbs, Confirm: confirmed, AllowLoss: c.AllowLoss}
			started, err = api.KeepCopy(ctx, c.Bucket, choice)
			return err
		})
		return started, err
	}, s)
}
