package console

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// Maintenance says whether there is one.
func (c *Console) Maintenance(m client.Maintenance) {
	if m.Maintenance == nil {
		c.Step("no maintenance")
		return
	}
	c.Step("maintenance " + describeMaintenance(*m.Maintenance))
}

func describeMaintenance(m rebalance.Maintenance) string {
	text := "until " + stamp(m.Until) + ": nothing happens by itself"
	var why []string
	for _, part := range []string{m.Who, m.Reason} {
		if part != "" {
			why = append(why, part)
		}
	}
	if why != nil {
		text += " (" + strings.Join(why, ": ") + ")"
	}
	return text
}
