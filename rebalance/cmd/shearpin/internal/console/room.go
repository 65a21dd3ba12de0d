package console

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance"
)

// room says what nodes lack for their new copies, and what is unknown.
func (c *Console) room(rooms []rebalance.NodeRoom) {
	short, untold := false, []string{}
	for _, r := range rooms {
		switch {
		case r.Verdict == rebalance.RoomShort:
			short = true
			c.Step(r.String())
		case r.Verdict == rebalance.RoomUnknown && r.Resource == rebalance.DiskResource:
			untold = append(untold, r.Node)
		case r.Verdict != rebalance.RoomEnough:
			c.Step(r.String())
		}
	}
	if len(untold) > 0 {
		c.Step("free disk space unknown: " + strings.Join(untold, ", ") + "; set the disk size with nodes[].disk in the configuration")
	}
	if short {
		c.Step("this rebalance will be refused unless you use --force")
	}
}
