package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// explainCommand explains one vbucket.
type explainCommand struct {
	managerFlags

	Bucket string  `arg:"" help:"The bucket."`
	VB     *uint16 `arg:"" optional:"" name:"vbucket" help:"The vbucket."`
	Key    *string `placeholder:"KEY" help:"Explain the vbucket that this document key belongs to."`
}

func (c *explainCommand) validate() error {
	if (c.VB == nil) == (c.Key == nil) {
		return badFlag("explain", c.Bucket, "needs a vbucket number, or --key with a document key")
	}
	return c.managerFlags.validate()
}

func (c *explainCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Explanation, error) {
		if c.Key != nil {
			return api.ExplainKey(ctx, c.Bucket, *c.Key)
		}
		return api.Explain(ctx, c.Bucket, *c.VB)
	}, func(screen *console.Console, e *rebalance.Explanation) { screen.Explanation(*e) })
}
