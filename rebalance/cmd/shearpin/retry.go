package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

type retryCommand struct {
	Show   retryShowCommand   `cmd:"" default:"withargs" help:"Show the pending retry."`
	Cancel retryCancelCommand `cmd:"" help:"Cancel the pending retry."`
}

type retryShowCommand struct{ managerFlags }

func (c *retryShowCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).PendingRetry, func(screen *console.Console, p *rebalance.PendingRetry) {
		switch p.State {
		case rebalance.RetryPending:
			screen.Step(fmt.Sprintf("rebalance %s will be retried in %.0f s; %d attempts left",
				p.RebalanceID, float64(p.RetryAfter), p.AttemptsRemaining))
		case rebalance.RetryInProgress:
			screen.Step(fmt.Sprintf("rebalance %s is being retried; %d attempts left", p.RebalanceID, p.AttemptsRemaining))
		default:
			screen.Step(strings.ReplaceAll(string(rebalance.RetryNotPending), "_", " "))
		}
	})
}

type retryCancelCommand struct{ managerFlags }

func (c *retryCancelCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (struct{}, error) {
		return struct{}{}, api.CancelRetry(ctx)
	}, fixedText[struct{}]("no retry is pending"))
}
