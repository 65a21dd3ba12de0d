package main

import (
	"cmp"
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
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
	if !c.AllowLoss {
		return c.keep(s)
	}
	before, _ := c.deleted() // if the manager doesn't answer, keep says so
	status := c.keep(s)
	after, err := c.deleted()
	screen := console.New(s.out, false)
	if c.JSON {
		screen = console.New(s.err, false)
	}
	if err != nil && status == exitComplete {
		screen.Warn("the status, which shows how to restore any deleted documents, could not be read: " + err.Error())
	}
	screen.Deleted(slices.DeleteFunc(after, func(d cluster.DeletedDocuments) bool {
		return slices.ContainsFunc(before, func(old cluster.DeletedDocuments) bool { return old.Folder == d.Folder })
	}))
	return status
}

func (c *keepCopyCommand) deleted() ([]cluster.DeletedDocuments, error) {
	api, err := c.client()
	if err != nil {
		return nil, err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	status, err := api.Status(ctx)
	return status.Deleted, err
}

func (c *keepCopyCommand) keep(s streams) int {
	return c.follow(func(api *client.Client, ctx context.Context) (started client.Started, err error) {
		err = c.confirmation.ask(ctx, c.Bucket, c.JSON, s, func(confirmed bool) (err error) {
			choice := rebalance.CopyChoice{Node: c.Node, VBuckets: c.vbs, Confirm: confirmed, AllowLoss: c.AllowLoss}
			started, err = api.KeepCopy(ctx, c.Bucket, choice)
			return err
		})
		return started, err
	}, s)
}
