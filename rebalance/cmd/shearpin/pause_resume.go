package main

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

type pauseCommand struct{ managerFlags }

func (c *pauseCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Started, error) {
		return api.Pause(ctx, client.Current)
	}, fixedText[client.Started]("paused: moves in progress finish, no new ones start; %s continues the rebalance",
		advice.Paused().Command))
}

type resumeCommand struct{ managerFlags }

func (c *resumeCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.Started, error) {
		return api.Resume(ctx, client.Current)
	}, fixedText[client.Started]("resumed"))
}
