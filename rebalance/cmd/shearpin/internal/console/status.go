package console

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// shownMoves limits how many moves are listed, so that hundreds of concurrent moves don't bury the
// rest of the status.
const shownMoves = 40

// Status prints what the manager is doing, the state of its nodes and buckets, and any problems
// with its configuration.
func (c *Console) Status(whole client.Status) {
	s, managers := whole.Status, whole.Managers
	c.table(func(w io.Writer) {
		if s.Maintenance != nil {
			fmt.Fprintf(w, "Maintenance\t%s\n", problems.Maintenance(*s.Maintenance))
		}
		if s.AutoFailover != nil {
			fmt.Fprintf(w, "Auto-failover\t%s\n", trouble.AutoFailover(*s.AutoFailover))
		}
		fmt.Fprintf(w, "State\t%s\n", s.State)
		fmt.Fprintf(w, "Cluster\t%s (version %s)\n", printable.Line(s.Cluster.Name), versions(whole))
		managerRows(w, managers)
		if p := s.Progress; p != nil {
			fmt.Fprintf(w, "Rebalance\t%s: %.0f %%, %s\n", s.Run, p.Fraction*100, describe(*p))
			if s.Origin != nil && *s.Origin != (rebalance.Origin{}) {
				fmt.Fprintf(w, "\t%s\n", askedFor(s.Origin.Who, s.Origin.Reason))
			}
			for _, m := range p.InFlight[:min(len(p.InFlight), shownMoves)] {
				fmt.Fprintf(w, "  moves\t%s vb %d %s→%s: %s\n", m.Bucket, m.VB, orDash(m.From), m.To, stepOf(m))
			}
			if more := len(p.InFlight) - shownMoves; more > 0 {
				fmt.Fprintf(w, "  moves\tand %d more; --json lists all\n", more)
			}
		}
		if r := s.LastReport; r != nil {
			fmt.Fprintf(w, "Last rebalance\t%s %s at %s: %d of %d moves\n",
				r.ID, r.Outcome, printable.Stamp(r.Ended), r.Moves, r.MovesPlanned)
			for _, cause := range Because(r.Cause) {
				fmt.Fprintf(w, "\t%s\n", cause)
			}
		}
	})
	all := trouble.Of(whole).Summary()
	c.problemsAt(onTop, all)
	c.Down(s)
	c.problemsAt(aboveNodes, all)
	for _, a := range trouble.ManagerAdvice(whole) {
		c.Step(a.String())
	}
	c.nodeTable(s.Members, s.Nodes)
	c.problemsAt(belowNodes, all)
	c.bucketTable(s)
	c.problemsAt(belowBuckets, all)
	c.problemsAt(withHistory, all)
	c.Incidents(s.Incidents[:min(len(s.Incidents), 1)])
	if more := len(s.Incidents) - 1; more > 0 {
		c.Step(fmt.Sprintf("the reports list %s", printable.Count(more, "more incident")))
	}
	c.problemsAt(atEnd, all)
	c.unsettled(whole)
}

// Deleted prints how to restore the documents that were deleted when an operator chose one copy of
// a vbucket over the others with the keep-copy command.
func (c *Console) Deleted(all []cluster.DeletedDocuments) {
	c.problems(summaryOf(cluster.Status{Deleted: all}))
}

func managerRows(w io.Writer, m *client.Managers) {
	if m == nil {
		return
	}
	var standbys []string
	for _, standby := range m.Standbys {
		standbys = append(standbys, standby.Name)
	}
	failing := len(slices.DeleteFunc(slices.Clone(m.Etcd), func(e client.EtcdMember) bool { return e.Problem == "" }))
	fmt.Fprintf(w, "Leader\t%s\nStandbys\t%s\n", m.Leader.Name, orDash(strings.Join(standbys, ", ")))
	if len(m.Etcd) == 0 {
		fmt.Fprintln(w, "etcd\tnot checked yet")
		return
	}
	members, verb := trouble.EtcdSize(m), "work"
	if members > len(m.Etcd) { // only the configured endpoints are checked
		verb = "are known to work"
	}
	fmt.Fprintf(w, "etcd\t%d of %d members %s\n", min(len(m.Etcd)-failing, members), members, verb)
}

// Buckets prints the buckets of a status, and their problems.
func (c *Console) Buckets(s rebalance.Status) {
	c.bucketTable(s)
	c.problemsAt(belowBuckets, summaryOf(s))
}

func (c *Console) bucketTable(s rebalance.Status) {
	rows := [][]string{
		{"BUCKET", "VBUCKETS", "REPLICAS", "QUOTA", "WITHOUT ACTIVE", "TOO FEW REPLICAS", "TO MOVE", "ACTIVE+REPLICA BY NODE"},
	}
	for _, b := range s.Buckets {
		moving := strconv.Itoa(b.Map.Moving)
		if b.Map.Planning {
			moving = "?" // the number is still being computed
		}
		rows = append(rows, []string{
			b.Name, strconv.Itoa(b.VBuckets), strconv.Itoa(b.Replicas), printable.Size(b.QuotaBytes),
			strconv.Itoa(b.Map.Lost + problems.Unreachable(s, b)), strconv.Itoa(b.Map.Short), moving, formatCopies(b.Map.Nodes),
		})
	}
	const afterQuota = 4
	if slices.ContainsFunc(s.Buckets, func(b rebalance.BucketStatus) bool {
		return b.Eviction == rebalance.FullEviction || b.Eviction == rebalance.AutoDelete || b.Copy == rebalance.CopyFiles
	}) {
		rows[0] = slices.Insert(rows[0], afterQuota, "EVICTION", "COPY")
		for i, b := range s.Buckets {
			rows[i+1] = slices.Insert(rows[i+1], afterQuota, string(b.Eviction), string(b.Copy))
		}
	}
	if slices.ContainsFunc(s.Buckets, func(b rebalance.BucketStatus) bool { return b.Kind == rebalance.Ephemeral || b.Backend != "" }) {
		rows[0] = slices.Insert(rows[0], afterQuota, "KIND")
		for i, b := range s.Buckets {
			rows[i+1] = slices.Insert(rows[i+1], afterQuota, cmp.Or(b.Backend, string(b.Kind)))
		}
	}
	c.printFittedTable(rows, "ACTIVE+REPLICA BY NODE", "COPY", "EVICTION", "QUOTA", "VBUCKETS", "REPLICAS")
	for _, b := range s.Buckets {
		if unusual := settings.Unusual(b.BucketSettings); unusual != "" {
			c.Step(b.Name + ": " + unusual)
		}
		c.Limits(b.Name, b.Limits)
	}
}

// namedNodes is the largest number of nodes for which a bucket's copies are listed node by node.
const namedNodes = 8

// formatCopies says how many copies each node has.
func formatCopies(nodes map[string]rebalance.CopyCount) string {
	var each []string
	var actives, replicas []int
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		has := nodes[node]
		each = append(each, fmt.Sprintf("%s %d+%d", node, has.Active, has.Replica))
		actives = append(actives,
			has.Active)
		replicas = append(replicas, has.Replica)
	}
	if len(nodes) <= namedNodes {
		return strings.Join(each, ", ")
	}
	return fmt.Sprintf("%d nodes, %d+%d to %d+%d",
		len(nodes), slices.Min(actives), slices.Min(replicas), slices.Max(actives), slices.Max(replicas))
}

// Limits prints a bucket's limitations.
func (c *Console) Limits(bucket string, limits []string) {
	for _, limit := range limits {
		c.Step(fmt.Sprintf("%s: %s", bucket, limit))
	}
}

// Event prints one event on a line.
func (c *Console) Event(e rebalance.LoggedEvent) {
	text, err := json.Marshal(e)
	var fields map[string]any
	if err == nil {
		err = json.Unmarshal(text, &fields)
	}
	if err != nil {
		c.Step(fmt.Sprintf("event %d: %v", e.Seq, err))
		return
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%6d %s %s", e.Seq, e.At.Local().Format("2006-01-02 15:04:05.000000Z07:00"), e.Type)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if name != "seq" && name != "ts" && name != "type" {
			fmt.Fprintf(&b, " %s=%s", name, quoteIfNeeded(fmt.Sprint(fields[name])))
		}
	}
	c.Step(b.String())
}

// Tree prints the processes, each below its supervisor.
func (c *Console) Tree(root client.Process) {
	c.table(func(w io.Writer) {
		fmt.Fprint(w, "PROCESS\tSTATE\tSINCE\tRESTARTS\tMAILBOX\tLAST EXIT\n")
		process(w, root, "")
		for _, agent := range root.Agents {
			process(w, agent, "")
		}
	})
}

func process(w io.Writer, p client.Process, indent string) {
	name, last := cmp.Or(p.ID, p.Kind+" "+p.PID), cmp.Or(p.Error, p.LastExit)
	fmt.Fprintf(w, "%s%s\t%s\t%s\t%d\t%d\t%s\n", indent, name, p.State, printable.Stamp(p.Since), p.Restarts, p.Mailbox, last)
	for _, child := range p.Children {
		process(w, child, indent+"  ")
	}
}

// ManagerBuckets prints the existing buckets, and the configured buckets that do not exist yet.
func (c *Console) ManagerBuckets(s client.Status) {
	c.Buckets(s.Status)
	for _, outage := range summaryOf(s.Status).Only(cluster.ProblemOutage) {
		c.lines(outage.Details)
	}
	c.lines(trouble.MissingBuckets(s))
}

// Reloaded prints the result of reloading the configuration.
func (c *Console) Reloaded(r client.Reloaded) {
	if r.Leader != "" {
		c.Step("only the leader, " + r.Leader + ", has read its file; to reload a standby, run there: systemctl reload shearpin")
	}
	if len(r.Changed) > 0 {
		c.Step("changed: " + strings.Join(r.Changed, ", "))
	}
	if len(r.Restart) > 0 {
		c.Step("needs a restart: " + strings.Join(r.Restart, ", "))
	}
	if len(r.Changed)+len(r.Restart)+len(r.Errors) == 0 {
		c.Step("nothing has changed in the manager's file; passwords, tokens and certificates were read again")
	}
	if len(r.Overridden) > 0 {
		c.Step("still as a command has set them, not as in the file: " + strings.Join(r.Overridden, ", "))
	}
	if len(r.Errors) > 0 {
		c.Step("not applied:")
		c.list(r.Errors)
	}
}

// Maintenance prints the maintenance window, or that none is open.
func (c *Console) Maintenance(m client.Maintenance) {
	if m.Maintenance == nil {
		c.Step("no maintenance")
		return
	}
	c.Step("maintenance " + problems.Maintenance(*m.Maintenance))
}

// Users prints the accounts of applications, and the nodes that lack the latest change.
func (c *Console) Users(users cluster.Users) {
	rows := [][]string{{"USER", "PASSWORDS", "ROLES"}}
	for _, u := range users.Users {
		rows = append(rows, []string{u.Name, map[bool]string{false: "1", true: "2"}[u.Rotating], strings.Trim(fmt.Sprint(u.Roles), "[]")})
	}
	c.printFittedTable(rows)
	c.problems(summaryOf(cluster.Status{UsersBehind: users.Behind}))
}
