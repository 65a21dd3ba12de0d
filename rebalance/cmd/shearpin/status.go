package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// statusCommand shows the health of the cluster.
type statusCommand struct {
	managerFlags

	Watch bool `help:"Show the status again whenever it changes, until interrupted."`
}

func (c *statusCommand) run(s streams) int {
	if c.Watch {
		return c.watch(s)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, (*console.Console).Status)
}

// statusInterval is how often --watch polls the status.
const statusInterval = time.Second

// watch prints the status whenever it changes. Being interrupted is not a failure.
func (c *statusCommand) watch(s streams) int {
	api, err := c.client()
	if err != nil {
		return reportError(err, exitUsage, c.JSON, s)
	}
	defer api.Close()
	ticker := time.NewTicker(statusInterval)
	defer ticker.Stop()
	previous := ""
	for {
		status, raw, err := c.read(api)
		if err != nil {
			return c.status(err, s)
		}
		if raw != previous {
			previous = raw
			printResult(s, c.JSON, status, (*console.Console).Status)
		}
		if s.outputError() != nil {
			return exitFailed
		}
		select {
		case <-ticker.C:
		case <-s.signals:
			return exitComplete
		}
	}
}

// read fetches the status once; raw is its JSON, for comparing.
func (c *statusCommand) read(api *client.Client) (status client.Status, raw string, err error) {
	late := &client.Problem{Code: client.CodeTimeout, Text: fmt.Sprintf("the manager has not answered within %v", shutdownTimeout)}
	ctx, cancel := context.WithTimeoutCause(context.Background(), shutdownTimeout, late)
	defer cancel()
	if status, err = api.Status(ctx); err != nil {
		return status, "", err
	}
	text, err := json.Marshal(status)
	return status, string(text), err
}
