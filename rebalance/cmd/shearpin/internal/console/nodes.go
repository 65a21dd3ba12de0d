package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Nodes prints the state of each node, and a line for each problem.
func (c *Console) Nodes(members []rebalance.Member, statuses []rebalance.NodeStatus) {
	c.nodeTable(members, statuses)
	c.problems(problems.OfNodes(statuses).Summary())
}

func (c *Console) nodeTable(members []rebalance.Member, statuses []rebalance.NodeStatus) {
	known := map[string]rebalance.NodeStatus{}
	for _, n := range statuses {
		known[n.Node] = n
	}
	agents := slices.ContainsFunc(members, func(m rebalance.Member) bool { return m.Agent != "" })
	rows := [][]string{{"NODE", "ADDRESS", "GROUP", "MEMBERSHIP", "STATE", "MEMORY", "DISK", "ENGINE", "SINCE"}}
	if agents {
		rows[0] = append(rows[0], "AGENT")
	}
	for _, m := range trouble.WorstFirst(members, statuses) {
		n := known[m.Name]
		figure := func(text string) string {
			if n.State == rebalance.NodeDown && text != "-" {
				return "was " + text
			}
			return text
		}
		row := []string{
			m.Name, m.Addr, orDash(printable.Line(m.Group)), string(m.Membership), formatState(n),
			figure(memory(n.Memory)), figure(disk(n.Disk)), orDash(n.Version), printable.Stamp(n.Since),
		}
		if agents {
			row = append(row, formatAgent(n.Agent))
		}
		rows = append(rows, row)
	}
	c.printFittedTable(rows, "ENGINE", "GROUP", "AGENT", "SINCE", "DISK", "ADDRESS", "MEMORY")
}

// Removed prints the result of a rebalance that was meant to remove the given nodes: for each node,
// whether it has left the cluster. A node stays if it still holds data, as happens if the rebalance
// covered only some of the buckets.
func (c *Console) Removed(nodes []string, buckets []rebalance.BucketStatus) {
	for _, node := range nodes {
		var left []string
		for _, b := range buckets {
			if copies := b.Map.Nodes[node]; copies.Active+copies.Replica > 0 {
				left = append(left, b.Name)
			}
		}
		if len(left) > 0 {
			c.Step(fmt.Sprintf("%s stays in the cluster: it still holds data for %s. %s",
				node, strings.Join(left, ", "), advice.NotEmptied(node)))
			continue
		}
		c.Step(node + ": holds no data any more and has left the cluster. Remove it from the configuration too.")
	}
}

// Down prints how nodes that are down affect clients, and advice about these nodes or
// about missing copies.
func (c *Console) Down(s rebalance.Status) {
	all := problems.Of(s, time.Now())
	outages := all.Only(rebalance.ProblemOutage)
	c.lines(outages.Texts())
	for _, remedy := range all.Only(rebalance.ProblemAgent).Advice(s.Advice) {
		c.Step(remedy.String())
	}
	for _, outage := range outages {
		c.list(outage.Details)
	}
}

// formatState returns a node's state in a word or two, such as "up" or "down: refused".
func formatState(n rebalance.NodeStatus) string {
	if n.Problem == "" {
		return orDash(string(n.State))
	}
	return fmt.Sprintf("%s, %s", n.State, strings.ReplaceAll(string(n.Problem), "_", " "))
}

// formatAgent formats the address of a node's agent, and the state of the manager's
// connection to it.
func formatAgent(a *rebalance.NodeAgent) string {
	switch {
	case a == nil:
		return "-"
	case a.State == rebalance.AgentConnected:
		return a.Addr
	}
	return fmt.Sprintf("%s, %s", a.Addr, a.State)
}

func memory(m rebalance.NodeMemory) string {
	if m.Quota == 0 {
		return "-"
	}
	return fmt.Sprintf("%s of %s", printable.Size(m.Used), printable.Size(m.Quota))
}

func disk(d rebalance.NodeDisk) string {
	switch {
	case d.Free != nil:
		return fmt.Sprintf("%s, %s free", printable.Size(d.Used), printable.Size(*d.Free))
	case d.Used == 0:
		return "-"
	}
	return printable.Size(d.Used)
}
