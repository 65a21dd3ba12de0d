package main

import (
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
)

// relistCommand updates the configuration on a machine without losing local edits. The scripts that
// init generates use it.
type relistCommand struct {
	Managers bool     `help:"Also copy the lists of managers and of etcd's members."`
	From     string   `arg:"" help:"The file that init wrote."`
	To       string   `arg:"" help:"The file to update."`
	Nodes    []string `arg:"" optional:"" name:"node" help:"The nodes to copy, or to remove if the first file lacks them."`
}

func (c *relistCommand) validate() error { return nil }

func (c *relistCommand) run(s streams) int {
	fresh, err := config.ReadYAML(c.From)
	if err == nil {
		err = configs.Relist(c.To, fresh, c.Nodes, c.Managers)
	}
	return finish(err, s)
}
