package console

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
)

// Status prints what the manager is doing and the state of its buckets.
func (c *Console) Status(s rebalance.Status) { c.status(s, nil) }

func (c *Console) status(s rebalance.Status, managers *client.Managers) {
	c.table(func(w io.Writer) {
		if s.Maintenance != nil {
			fmt.Fprintf(w, "Maintenance\t%s\n", trouble.Maintenance(*s.Maintenance))
		}
		if s.AutoFailover != nil {
			fmt.Fprintf(w, "Auto-failover\t%s\n", trouble.AutoFailover(*s.AutoFailover))
		}
		fmt.Fprintf(w, "State\t%s\n", s.State)
		fmt.Fprintf(w, "Cluster\t%s\n", s.Cluster.Name)
		managerRows(w, managers)
		if p := s.Progress; p != nil {
			fmt.Fprintf(w, "Rebalance\t%s: %.0f %%, %s\n", s.Run, p.Fraction*100, describe(*p))
			if s.Origin != nil && *s.Origin != (rebalance.Origin{}) {
				fmt.Fprintf(w, "\t%s\n", askedFor(s.Origin.Who, s.Origin.Reason))
			}
			for _, m := range p.InFlight {
				fmt.Fprintf(w, "  moves\t%s vb %d %s→%s: %s\n", m.Bucket, m.VB, nobody(m.From), m.To, stepOf(m))
			}
		}
		if r := s.LastReport; r != nil {
			fmt.Fprintf(w, "Last rebalance\t%s %s at %s: %d of %d moves\n", r.ID, r.Outcome, trouble.Stamp(r.Ended), r.Moves, r.MovesPlanned)
			for _, cause := range Because(r.Cause) {
				fmt.Fprintf(w, "\t%s\n", cause)
			}
		}
	})
	c.Down(s)
	c.lines(trouble.Texts(trouble.Healing(s)))
	c.lines(trouble.Texts(trouble.Managers(managers)))
	for _, a := range trouble.ManagerAdvice(managers, s.Members) {
		c.Step(a.String())
	}
	c.Nodes(s.Members, s.Nodes)
	c.lines(trouble.Texts(trouble.Warnings(s.Warnings)))
	c.lines(trouble.Texts(trouble.Contested(s.Contested)))
	c.lines(trouble.Texts(trouble.UsersBehind(s.UsersBehind)))
	c.buckets(s)
	c.lines(trouble.Texts(trouble.Restoring(s.Restoring)))
	c.lines(trouble.Texts(trouble.Backups(s.Buckets, time.Now())))
	c.lines(trouble.Texts(trouble.Erasing(s.Erasing)))
	c.lines(trouble.Texts(trouble.Saved(s.Saved)))
	c.Incidents(s.Incidents[:min(len(s.Incidents), 1)])
	if more := len(s.Incidents) - 1; more > 0 {
		c.Step(fmt.Sprintf("the reports list %s", trouble.Count(more, "more incident")))
	}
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
	fmt.Fprintf(w, "Leader\t%s\nStandbys\t%s\n", m.Leader.Name, nobody(strings.Join(standbys, ", ")))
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

// Buckets prints buckets and their problems, without regard to nodes.
func (c *Console) Buckets(buckets []rebalance.BucketStatus) {
	c.buckets(rebalance.Status{Buckets: buckets})
}

func (c *Console) buckets(s rebalance.Status) {
	rows := [][]string{{"BUCKET", "VBUCKETS", "REPLICAS", "QUOTA", "WITHOUT ACTIVE", "TOO FEW REPLICAS", "TO MOVE", "ACTIVE+REPLICA BY NODE"}}
	for _, b := range s.Buckets {
		moving := strconv.Itoa(b.Map.Moving)
		if b.Map.Planning {
			moving = "?" // the number is still being computed
		}
		rows = append(rows, []string{
			b.Name, strconv.Itoa(b.VBuckets), strconv.Itoa(b.Replicas), size(b.QuotaBytes),
			strconv.Itoa(b.Map.Lost + conditions.Unreachable(s, b)), strconv.Itoa(b.Map.Short), moving, copies(b.Map.Nodes),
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
	c.narrowed(rows, "ACTIVE+REPLICA BY NODE", "COPY", "EVICTION", "QUOTA", "VBUCKETS", "REPLICAS")
	for _, b := range s.Buckets {
		c.Limits(b.Name, b.Limits)
	}
	c.lines(trouble.Texts(trouble.Buckets(s, trouble.Bucket)))
}

// namedNodes is the largest number of nodes for which a bucket's copies are listed node by node.
const namedNodes = 8

// copies says how many copies each node has.
func copies(nodes map[string]rebalance.CopyCount) string {
	var each []string
	var actives, replicas []int
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		has := nodes[node]
		each, actives, replicas = append(each, fmt.Sprintf("%s %d+%d", node, has.Active, has.Replica)), append(actives, has.Active), append(replicas, has.Replica)
	}
	if len(nodes) <= namedNodes {
		return strings.Join(each, ", ")
	}
	return fmt.Sprintf("%d nodes, %d+%d to %d+%d", len(nodes), slices.Min(actives), slices.Min(replicas), slices.Max(actives), slices.Max(replicas))
}
