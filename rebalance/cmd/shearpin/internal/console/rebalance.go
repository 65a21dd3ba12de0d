package console

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Plan prints what a rebalance would do.
func (c *Console) Plan(p *rebalance.Plan) {
	for _, b := range p.Buckets {
		items := "an unknown number of documents"
		if b.Items != nil {
			items = printable.Count(int(*b.Items), "document")
		}
		c.Step(fmt.Sprintf("%s: %d of %d vbuckets move; the new copies will hold %s", b.Name, len(b.Moves), len(b.Target), items))
		c.table(func(w io.Writer) {
			fmt.Fprint(w, "NODE\tACTIVE\tREPLICA\tBUILT\tDROPPED\n")
			for _, node := range slices.Sorted(maps.Keys(b.ByNode)) {
				n := b.ByNode[node]
				fmt.Fprintf(w, "%s\t%d → %d\t%d → %d\t%d\t%d\n",
					node, n.ActivesBefore, n.ActivesAfter, n.ReplicasBefore, n.ReplicasAfter, n.Built, n.Dropped)
			}
		})
		c.printFiles(b)
	}
	c.printCapacity(p.Room)
	c.Warn(p.Warning)
}

// printFiles prints how many of a bucket's new copies will be built by copying files, and why the
// others won't. It prints nothing unless the bucket's copy method is "files".
func (c *Console) printFiles(b rebalance.BucketPlan) {
	files := 0
	others := 0
	reasons := map[string]int{}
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

// askedFor says who requested a rebalance, and why.
func askedFor(who, reason string) string { return "asked for by " + whoAndWhy(who, reason) }

func whoAndWhy(who, reason string) string {
	text := quoteIfNeeded(orDash(who))
	if reason != "" {
		text += ": " + quoteIfNeeded(reason)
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
		rate = printable.Size(t.BytesPerSecond) + "/s"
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
			why := r.Cause
			switch {
			case len(why) <= 1:
			case r.Outcome == rebalance.Stopped: // only the outermost cause says what has stopped it
				why = why[:1]
			default: // the outermost only says that it was aborted, and the innermost rarely names a node
				why = why[1:]
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d of %d\t%.2f s\t%s\t%s\n",
				r.ID, printable.Stamp(r.Ended), r.Outcome, r.Moves, r.MovesPlanned, float64(r.Took),
				orDash(quoteIfNeeded(r.Reason)), orDash(strings.Join(why, ": ")))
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

// printCapacity prints which nodes lack the room for the vbucket copies that a planned rebalance
// would give them. It also prints the nodes for which that isn't known.
func (c *Console) printCapacity(rooms []rebalance.NodeRoom) {
	short, unknown := false, []string{}
	for _, r := range rooms {
		switch {
		case r.Verdict == rebalance.RoomShort:
			short = true
			c.Step(r.String())
		case r.Verdict == rebalance.RoomUnknown && r.Resource == rebalance.DiskResource:
			unknown = append(unknown, r.Node)
		case r.Verdict != rebalance.RoomEnough:
			c.Step(r.String())
		}
	}
	if len(unknown) > 0 {
		c.Step("free disk space unknown: " + strings.Join(unknown, ", ") + "; set the disk size with nodes[].disk in the configuration")
	}
	if short {
		c.Step("this rebalance will be refused unless you use --force")
	}
}
