package console

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// padding separates columns.
const padding = 2

// table aligns rows whose cells are separated by tabs.
func (c *Console) table(write func(w io.Writer)) {
	c.aside(func() {
		var rows strings.Builder
		w := tabwriter.NewWriter(&rows, 0, 0, padding, ' ', 0)
		write(w)
		_ = w.Flush()
		fmt.Fprint(c.out, printable.Text(rows.String()))
	})
}

// narrowed prints a table. On a terminal it leaves out the optional columns, in the given order, until the rest fits.
func (c *Console) narrowed(rows [][]string, optional ...string) {
	width := func() (all int) {
		for column := range rows[0] {
			widest := 0
			for _, row := range rows {
				widest = max(widest, utf8.RuneCountInString(row[column]))
			}
			all += widest + padding
		}
		return all - padding
	}
	for _, title := range optional {
		if column := slices.Index(rows[0], title); column >= 0 && c.terminal && width() > c.columns() {
			for i := range rows {
				rows[i] = slices.Delete(rows[i], column, column+1)
			}
		}
	}
	c.table(func(w io.Writer) {
		for _, row := range rows {
			fmt.Fprintln(w, strings.Join(row, "\t"))
		}
	})
}

// Limits prints what a bucket can't do.
func (c *Console) Limits(bucket string, limits []string) {
	for _, limit := range limits {
		c.Step(fmt.Sprintf("%s: %s", bucket, limit))
	}
}

// Map prints the chain of every vbucket.
func (c *Console) Map(m vbmap.Map) {
	c.table(func(w io.Writer) {
		for vb, chain := range m {
			cells := make([]string, len(chain))
			for i, node := range chain {
				cells[i] = nobody(node)
			}
			fmt.Fprintf(w, "%d\t%s\n", vb, strings.Join(cells, "\t"))
		}
	})
}

// Plan prints what a rebalance would do.
func (c *Console) Plan(p *rebalance.Plan) {
	for _, b := range p.Buckets {
		items := "an unknown number of documents"
		if b.Items != nil {
			items = trouble.Count(int(*b.Items), "document")
		}
		c.Step(fmt.Sprintf("%s: %d of %d vbuckets move; the new copies will hold %s", b.Name, len(b.Moves), len(b.Target), items))
		c.table(func(w io.Writer) {
			fmt.Fprint(w, "NODE\tACTIVE\tREPLICA\tBUILT\tDROPPED\n")
			for _, node := range slices.Sorted(maps.Keys(b.ByNode)) {
				n := b.ByNode[node]
				fmt.Fprintf(w, "%s\t%d → %d\t%d → %d\t%d\t%d\n", node, n.ActivesBefore, n.ActivesAfter, n.ReplicasBefore, n.ReplicasAfter, n.Built, n.Dropped)
			}
		})
		c.files(b)
	}
	c.room(p.Room)
}

// files says how many new copies of a bucket will be files, and why the others won't. It prints nothing unless the bucket asks for files.
func (c *Console) files(b rebalance.BucketPlan) {
	files, others, reasons := 0, 0, map[string]int{}
	for _, move := range b.Moves {
		files, others = files+len(move.Files), others+len(move.NoFiles)
		for _, why := range move.NoFiles {
			reasons[why]++
		}
	}
	if files+others > 0 {
		c.Step(fmt.Sprintf("%s: %d of %d new copies will be copied as files", b.Name, files, files+others))
	}
	for _, why := range slices.Sorted(maps.Keys(reasons)) {
		c.Step(fmt.Sprintf("%s: %d will use DCP: %s", b.Name, reasons[why], why))
	}
}

// Janitor prints the result of a janitor run.
func (c *Console) Janitor(j client.Janitor) {
	for _, b := range j.Buckets {
		c.Step(fmt.Sprintf("%s: changed %d chains, %d vbucket states and %d streams; deleted %d copies", b.Name, b.Chains, b.States, b.Streams, b.Deletions))
		for _, problem := range alike(j.Problems[b.Name], j.Held[b.Name]) {
			c.Step("  " + problem)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(j.Problems)) {
		if !slices.ContainsFunc(j.Buckets, func(b rebalance.JanitorBucketReport) bool { return b.Name == name }) {
			c.list(j.Problems[name])
		}
	}
}

// Failover prints the result of a failover.
func (c *Console) Failover(f client.Failover) {
	c.failover(f, "these nodes are failed over, and stay out until you add them back; no bucket was still using them", "%s: %d vbuckets have a new active, %d have one replica fewer, %d are lost")
}

// ForetoldFailover prints what a failover would do.
func (c *Console) ForetoldFailover(f client.Failover) {
	c.failover(f, "these nodes hold no vbuckets", "%s: %d vbuckets would get a new active, %d would have one replica fewer, %d would be lost")
}

func (c *Console) failover(f client.Failover, nothing, bucket string) {
	if len(f.Buckets) == 0 && len(f.Cause) == 0 {
		c.Step(nothing)
	}
	for _, b := range f.Buckets {
		c.Step(fmt.Sprintf(bucket, b.Name, len(b.Promoted), b.Shortened, len(b.Lost)))
		for _, loss := range b.Losses {
			c.Step("  " + loss.String())
		}
		if b.NotDurable > 0 {
			c.Step(fmt.Sprintf("  until the next rebalance, durable writes to %s are impossible, and keys with a pending durable write can't be read",
				trouble.Count(b.NotDurable, "vbucket")))
		}
		for _, problem := range alike(f.Problems[b.Name], f.Held[b.Name]) {
			c.Step("  " + problem)
		}
	}
	for _, cause := range Because(f.Cause) {
		c.Step(cause)
	}
	for _, room := range f.Short {
		c.Step("for the next rebalance " + room.String())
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
			fmt.Fprintf(&b, " %s=%s", name, plain(fmt.Sprint(fields[name])))
		}
	}
	c.Step(b.String())
}

// plain quotes a text that could pass for more than one field, or that a terminal would interpret.
func plain(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r == '=' || r == '"' || !strconv.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}

// askedFor says who requested a rebalance, and why.
func askedFor(who, reason string) string {
	text := "asked for by " + plain(nobody(who))
	if reason != "" {
		text += ": " + plain(reason)
	}
	return text
}

// Throttle prints the limits of rebalances.
func (c *Console) Throttle(t rebalance.Throttle) {
	moves, rate := "as configured", "no limit"
	if t.MovesPerNode > 0 {
		moves = fmt.Sprint(t.MovesPerNode)
	}
	if t.BytesPerSecond > 0 {
		rate = size(t.BytesPerSecond) + "/s"
	}
	c.table(func(w io.Writer) {
		fmt.Fprintf(w, "Moves per node\t%s\n", moves)
		fmt.Fprintf(w, "Bytes per second\t%s\n", rate)
	})
}

// Reports prints a line for each rebalance, newest first.
func (c *Console) Reports(reports []rebalance.Report) {
	c.table(func(w io.Writer) {
		fmt.Fprint(w, "REBALANCE\tENDED\tOUTCOME\tMOVES\tTOOK\tREASON\tFAILED BECAUSE\n")
		for _, r := range reports {
			// The outermost cause only says that the rebalance was aborted, and the innermost rarely names a node.
			why := r.Cause
			if len(why) > 1 {
				why = why[1:]
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d of %d\t%.2f s\t%s\t%s\n",
				r.ID, trouble.Stamp(r.Ended), r.Outcome, r.Moves, r.MovesPlanned, float64(r.Took), nobody(plain(r.Reason)), nobody(strings.Join(why, ": ")))
		}
	})
}

// WholeReport prints one rebalance, bucket by bucket.
func (c *Console) WholeReport(r rebalance.Report) {
	c.Report(&r)
	if r.Who != "" || r.Reason != "" {
		c.Step("  " + askedFor(r.Who, r.Reason))
	}
	for _, b := range r.Buckets {
		c.Step(fmt.Sprintf("%s: %d of %d moves in %.2f s", b.Name, b.Moves, b.MovesPlanned, float64(b.Took)))
		c.table(func(w io.Writer) {
			fmt.Fprint(w, "STEP\tCOUNT\tAVERAGE\tLONGEST\n")
			for _, step := range slices.Sorted(maps.Keys(b.Steps)) {
				s := b.Steps[step]
				fmt.Fprintf(w, "%s\t%d\t%.3f s\t%.3f s\n", step, s.Count, float64(s.Average), float64(s.Longest))
			}
		})
		for _, leftover := range b.Leftovers {
			c.Step("  left: " + leftover)
		}
	}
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
	name := p.ID
	if name == "" {
		name = p.Kind + " " + p.PID
	}
	last := p.LastExit
	if p.Error != "" {
		last = p.Error
	}
	fmt.Fprintf(w, "%s%s\t%s\t%s\t%d\t%d\t%s\n", indent, name, p.State, trouble.Stamp(p.Since), p.Restarts, p.Mailbox, last)
	for _, child := range p.Children {
		process(w, child, indent+"  ")
	}
}

// nobody returns name, or a placeholder if it is empty.
func nobody(name string) string {
	if name == "" {
		return "-"
	}
	return name
}
