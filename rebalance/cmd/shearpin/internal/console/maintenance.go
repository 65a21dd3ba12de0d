package console

import (
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// Maintenance says whether there is one.
func (c *Console) Maintenance(m client.Maintenance) {
	if m.Maintenance == nil {
		c.Step("no maintenance")
		return
	}
	c.Step("maintenance " + trouble.Maintenance(*m.Maintenance))
}
