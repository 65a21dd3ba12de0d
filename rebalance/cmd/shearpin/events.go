package main

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

type eventsCommand struct {
	managerFlags

	Since  uint64 `placeholder:"N" help:"Start after event number N."`
	Follow bool   `help:"Keep printing new events until interrupted."`
}

func (c *eventsCommand) run(s streams) int {
	screen := console.New(s.out, false)
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		for event, err := range api.Events(ctx, c.Since, c.Follow) {
			switch {
			case c.Follow && errors.Is(err, errInterrupted):
				return nil
			case err != nil:
				return err
			case c.JSON:
				printJSON(s.out, event)
			default:
				screen.Event(event)
			}
			if s.outputError() != nil {
				return nil
			}
		}
		if c.Follow {
			return &client.Problem{Code: client.CodeClosing, Text: "the manager has stopped, so no more events follow"}
		}
		return nil
	})
}
