package main

import (
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// treeCommand shows the supervision tree.
type treeCommand struct{ managerFlags }

func (c *treeCommand) run(s streams) int {
	return call(&c.managerFlags, s, (*client.Client).Tree, (*console.Console).Tree)
}
