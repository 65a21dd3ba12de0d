package main

import (
	"context"
	"encoding/json"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// statusCommand shows the health of the cluster.
type statusCommand struct {
	managerFlags

	Watch bool `help:"Show the status again whenever it changes, until interrupted."`
}

func (c *statusCommand) run(_ []string, s streams) int {
	if c.Watch {
		return c.watch(s)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, (*console.Console).ManagerStatus)
}

// statusEvery is how often --watch polls the status.
const statusEvery = time.Second

// watch prints the status whenever it changes. Being interrupted is not a failure.
func (c *statusCommand) watch(s streams) int {
	api, err := c.client()
	if err != nil {
		c.tell(err, s)
		return exitUsage
	}
	defer api.Close()
	ticker := time.NewTicker(statusEvery)
	defer ticker.Stop()
	said := ""
	for {
		status, raw, err := c.read(api)
		if err != nil {
			return c.status(err, s)
		}
		if raw != said {
			said = raw
			shown(&c.managerFlags, s, status, (*console.Console).ManagerStatus)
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
	ctx, cancel := context.WithTimeout(context.Background(), overtime)
	defer cancel()
	if status, err = api.Status(ctx); err != nil {
		return status, "", err
	}
	text, err := json.Marshal(status)
	return status, string(text), err
}
