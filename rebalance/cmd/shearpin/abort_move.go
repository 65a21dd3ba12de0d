package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
)

// abortMoveCommand aborts one move, and lets the others continue.
type abortMoveCommand struct {
	managerFlags

	Bucket string `arg:"" help:"The bucket."`
	VB     uint16 `arg:"" name:"vbucket" help:"The vbucket."`
}

func (c *abortMoveCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Move, error) {
		return api.AbortMove(ctx, client.Current, client.Move{Bucket: c.Bucket, VB: c.VB})
	}, fixedText[client.Move]("aborted the move of vb %d of %s; the others continue", c.VB, c.Bucket))
}
