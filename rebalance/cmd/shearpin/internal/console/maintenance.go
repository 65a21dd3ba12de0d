package console

import (
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// Maintenance prints the maintenance window, or that none is open.
func (c *Console) Maintenance(m client.Maintenance) {
	if m.Maintenance == nil {
		c.Step("no maintenance")
		return
	}
	c.Step("maintenance " + trouble.Maintenance(*m.Maintenance))
}
