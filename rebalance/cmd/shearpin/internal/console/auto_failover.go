package console

import (
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// AutoFailover says whether nodes would be failed over.
func (c *Console) AutoFailover(a rebalance.AutoFailover) {
	c.Step("automatic failover " + trouble.AutoFailover(a))
}
