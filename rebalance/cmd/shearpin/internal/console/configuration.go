package console

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// ManagerStatus prints the status of the cluster, and last what is wrong with its configuration.
func (c *Console) ManagerStatus(s client.Status) {
	c.Status(s.Status)
	is := s.Configuration
	for _, b := range is.Missing {
		if saidAbove(s.Status, b.Reason) {
			b.Reason = ""
		}
		c.Step(b.String())
	}
	if len(is.Errors) > 0 {
		c.Step(fmt.Sprintf("%s was not taken over as it is now:", is.File))
		c.list(is.Errors)
	}
	if len(is.Restart) > 0 {
		c.Step(fmt.Sprintf("%s: changed, but needs a restart: %s", is.File, strings.Join(is.Restart, ", ")))
	}
	for _, d := range is.Differences {
		c.Step(fmt.Sprintf("%s:%d: %s", is.File, d.Line, d.Text))
	}
}

// saidAbove reports whether the lines about the nodes have the reason.
func saidAbove(s rebalance.Status, reason string) bool {
	return slices.ContainsFunc(s.Contested, func(m rebalance.ContestedMember) bool { return strings.Contains(reason, m.Reason) }) ||
		slices.ContainsFunc(s.Nodes, func(n rebalance.NodeStatus) bool {
			return n.Agent != nil && n.Agent.Reason != "" && strings.Contains(reason, n.Agent.Reason)
		})
}

// ManagerBuckets prints the buckets, and those that do not exist yet.
func (c *Console) ManagerBuckets(s client.Status) {
	c.buckets(s.Status)
	for _, b := range s.Configuration.Missing {
		c.Step(b.String())
	}
}

func (c *Console) list(lines []string) {
	for _, line := range lines {
		c.Step("  " + line)
	}
}

// Reloaded prints what has become of a changed configuration.
func (c *Console) Reloaded(r client.Reloaded) {
	if len(r.Changed) > 0 {
		c.Step("changed: " + strings.Join(r.Changed, ", "))
	}
	if len(r.Restart) > 0 {
		c.Step("needs a restart: " + strings.Join(r.Restart, ", "))
	}
	if len(r.Changed)+len(r.Restart)+len(r.Errors) == 0 {
		c.Step("nothing has changed in the file; passwords, tokens and certificates were read again")
	}
	if len(r.Errors) > 0 {
		c.Step("not taken over:")
		c.list(r.Errors)
	}
}
