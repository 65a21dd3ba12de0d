package console

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Explanation prints where a vbucket is, what its nodes report, and what to do.
func (c *Console) Explanation(e rebalance.Explanation) {
	c.table(func(w io.Writer) {
		what := fmt.Sprintf("vb %d of %s", e.VB, e.Bucket)
		if e.Key != "" {
			what += fmt.Sprintf(", where the document %q belongs", e.Key)
		}
		fmt.Fprintf(w, "VBucket\t%s\n", what)
		fmt.Fprintf(w, "Chain\t%s\n", chainText(e.Chain, " → "))
		if e.Target != nil {
			fmt.Fprintf(w, "Wanted at\t%s\n", chainText(e.Target, " → "))
		}
		served := "yes"
		if !e.Served {
			served = "NO: the active copy is unavailable"
		}
		fmt.Fprintf(w, "Serves clients\t%s\n", served)
		if m := e.Move; m != nil {
			fmt.Fprintf(w, "Move\tin step %s since %s, last progress at %s\n",
				m.Step, printable.Stamp(m.Since), printable.Stamp(m.Advanced))
		}
	})
	c.table(func(w io.Writer) {
		fmt.Fprint(w, "\nNODE\tSHOULD BE\tIS\tSEQNO\tBEHIND\tON DISK\tCHANGES COME FROM\tHISTORY\n")
		for _, vb := range e.Copies {
			should := orDash(vb.Role)
			if vb.Next != vb.Role && e.Target != nil {
				should += " → " + orDash(vb.Next)
			}
			if vb.Error != "" {
				state := "unknown"
				if !vb.DownSince.IsZero() {
					state = "down since " + printable.Stamp(vb.DownSince)
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t-\t-\t-\t-\t-\n", vb.Node, should, state)
				continue
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%d\t%s\t%s\n",
				vb.Node, should, vb.State, vb.Seqno, vb.Behind, vb.Persisted, stream(vb.Stream), formatHistory(vb.History))
		}
	})
	for _, finding := range e.Findings {
		c.Step("\n" + finding.Text)
		for _, remedy := range finding.Remedies {
			c.Step("  " + remedy.String())
		}
	}
}

// chainText lists the nodes of a chain, the active first.
func chainText(chain vbmap.Chain, separator string) string {
	names := make([]string, len(chain))
	for i, node := range chain {
		names[i] = orDash(node)
	}
	return strings.Join(names, separator)
}

func stream(s *rebalance.ExplainedStream) string {
	switch {
	case s == nil:
		return "-"
	case s.Live:
		return s.From
	case s.RetryAt.IsZero():
		return "not " + s.From
	}
	return fmt.Sprintf("not %s, retry at %s", s.From, printable.Stamp(s.RetryAt))
}

// formatHistory formats the newest branch of a copy's history, as in a failover log.
func formatHistory(log []rebalance.HistoryBranch) string {
	if len(log) == 0 {
		return "-"
	}
	return fmt.Sprintf("%s@%d", log[0].UUID, log[0].Seqno)
}

// Verified prints whether replicas equal their actives, and a line for each kind of
// difference on a node.
func (c *Console) Verified(r rebalance.VerifyReport) {
	if r.Replicas == 0 {
		c.Step(r.Bucket + " has no replicas, so there is nothing to compare")
	} else {
		c.Step(fmt.Sprintf("%s: %d of %d replicas equal their actives; compared %s", r.Bucket, r.EqualReplicas, r.Replicas, r.Compared))
	}
	// Differences with the same reason share a line.
	type group struct {
		kind      rebalance.DifferenceKind
		node, why string
	}
	var order []group
	groups := map[group][]rebalance.ReplicaDifference{}
	for _, d := range r.Differences {
		g := group{kind: d.Kind, node: d.Replica}
		switch {
		case d.Kind == rebalance.NotCompared:
			g = group{kind: d.Kind, why: d.Text}
		case d.Kind == rebalance.DiffersUnreadable:
			d.Replica = cmp.Or(d.Replica, d.Active) // a sole copy is read too
			g.why = d.Text + d.Keep + " " + d.Active
		case d.Documents > 0:
			g.why = fmt.Sprint(d.VB) // each needs a decision of its own
		}
		if groups[g] == nil {
			order = append(order, g)
		}
		groups[g] = append(groups[g], d)
	}
	for _, g := range order {
		first := groups[g][0]
		which := fmt.Sprintf("vb %d on %s", first.VB, orDash(first.Replica))
		if more := len(groups[g]) - 1; more > 0 {
			which += fmt.Sprintf(" and %d more like it", more)
			first.Consequence = consequenceOfAll(r.Bucket, groups[g])
		}
		c.Step(fmt.Sprintf("%s: %s; %s", which, first.Text, first.Consequence))
	}
}

// consequenceOfAll returns one Consequence text for a whole group of replica differences. It takes
// the text of the first difference, which may suggest a keep-copy command for that vbucket, and
// changes the command to list all vbuckets of the group.
func consequenceOfAll(bucket string, group []rebalance.ReplicaDifference) string {
	var vbs []uint16
	for _, d := range group {
		vbs = append(vbs, d.VB)
	}
	keep := func(vbs []uint16) string { return advice.KeepCopy(bucket, group[0].Keep, lists.Ranges(vbs)).Command }
	return strings.Replace(group[0].Consequence, keep(vbs[:1]), keep(vbs), 1)
}

// Map prints the chain of every vbucket.
func (c *Console) Map(m vbmap.Map) {
	c.table(func(w io.Writer) {
		for vb, chain := range m {
			fmt.Fprintf(w, "%d\t%s\n", vb, chainText(chain, "\t"))
		}
	})
}
