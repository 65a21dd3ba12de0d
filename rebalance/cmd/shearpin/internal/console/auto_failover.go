package console

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// AutoFailover prints the settings and the current state of automatic failover.
func (c *Console) AutoFailover(a rebalance.AutoFailover) {
	c.Step("automatic failover " + trouble.AutoFailover(a))
	for line := range strings.Lines(a.Warning) {
		c.Step("warning: " + printable.Line(strings.TrimSpace(line)))
	}
	c.lines(trouble.Texts(trouble.Healing(rebalance.Status{AutoFailover: &a})))
}

// RebuildCancelled confirms that the rebuild was cancelled.
func (c *Console) RebuildCancelled(rebalance.AutoFailover) {
	c.Step("the rebuild is cancelled: the replicas stay missing until the next rebalance")
}

// Incidents prints the timelines of automatic failovers and refusals.
func (c *Console) Incidents(all []cluster.Incident) {
	for _, incident := range all {
		c.Step(trouble.Title(incident) + ":")
		for _, step := range incident.Steps {
			c.Step("  " + trouble.Stamp(step.At) + "  " + printable.Line(step.Text))
		}
		if incident.ToDo != "" {
			c.Step("  Left to do: " + incident.ToDo)
		}
	}
}
