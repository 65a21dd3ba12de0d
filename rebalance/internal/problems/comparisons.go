package problems

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// ofComparisons names the copies that differ or are unreadable, and says when each bucket's copies
// were last compared.
func ofComparisons(buckets []cluster.BucketStatus) (all List) {
	for _, b := range buckets {
		c := b.Comparison
		if c == nil {
			continue
		}
		all = slices.Concat(all, unreadableCopies(b.Name, c.Unreadable), differingCopies(b.Name, c.Differences))
		p := Note(cluster.ProblemComparison, "%s: the last complete comparison of its copies ended at %s",
			b.Name, printable.Stamp(c.Completed))
		if c.Completed.IsZero() {
			p = Note(cluster.ProblemComparison, "%s: its copies have not all been compared yet", b.Name)
		}
		if c.Overdue {
			p = Warning(cluster.ProblemComparison, "%s; a comparison is overdue", p.Text)
			if c.Problem != "" {
				p.Text += ": " + printable.Line(c.Problem)
			}
		}
		all = append(all, p.in(b.Name))
	}
	return all
}

// cure is the key by which differing or unreadable copies are grouped: a single recommended command
// covers all copies that have the same cure.
//
// The field keep names the node whose copy should be kept, if that is known. The field outside
// names a node that has left the vbucket's chain, but may have the correct copy. See
// [cluster.DifferingCopies].
type cure struct {
	keep, outside string
	// holders names the nodes that have copies of the vbucket. It is only set if the recommended
	// command is a keep-copy whose node the operator has to choose. That command keeps the copies
	// of a single node, so only vbuckets on the same nodes can be grouped.
	holders string
}

// copyGroup is a set of vbuckets that a single recommended command covers. The field names
// describes their affected copies, as in "vb 7 on n1".
type copyGroup struct {
	cure
	vbs   []uint16
	nodes []string
	names []string
}

func addCopy(groups []copyGroup, c cure, vb uint16, nodes ...string) []copyGroup {
	i := slices.IndexFunc(groups, func(g copyGroup) bool { return g.cure == c })
	if i < 0 {
		i, groups = len(groups), append(groups, copyGroup{cure: c})
	}
	groups[i].vbs = slices.Compact(append(groups[i].vbs, vb))
	groups[i].nodes = lists.Union(groups[i].nodes, nodes)
	groups[i].names = append(groups[i].names, fmt.Sprintf("vb %d on %s", vb, advice.And(nodes)))
	return groups
}

func differingCopies(bucket string, copies []cluster.DifferingCopies) (all List) {
	holders := map[uint16][]string{}
	for _, d := range copies {
		holders[d.VB] = lists.Union(holders[d.VB], d.Nodes)
	}
	var groups []copyGroup
	for _, d := range copies {
		c := cure{keep: d.Keep, outside: d.Outside}
		if d.Outside != "" {
			c.holders = advice.And(holders[d.VB])
		}
		groups = addCopy(groups, c, d.VB, d.Nodes...)
	}
	for _, g := range groups {
		wasChosen := func(d cluster.DifferingCopies) bool { return d.Keep == g.keep && d.Kind == cluster.DiffersDocuments }
		next := advice.KeepCopy(bucket, g.keep, lists.Ranges(g.vbs))
		switch {
		case g.outside != "":
			next = advice.GiveUpCopy(bucket, g.outside, lists.Ranges(g.vbs))
		case g.keep == "":
			next = advice.ShowDifferences(bucket, lists.Ranges(g.vbs))
		case slices.ContainsFunc(copies, wasChosen): // by a keep-copy that was interrupted
			next.Text = "Rebuild the other copies from " + g.keep
		}
		if g.keep != "" || g.outside != "" {
			next = advice.AfterVerifying(bucket, lists.Ranges(g.vbs), next)
		}
		p := Warning(cluster.ProblemDiffering, "%s: the copies of %s have different documents (%s)",
			bucket, printable.Count(len(g.vbs), "vbucket"), printable.FirstOf(g.names)).in(bucket)
		p.VBuckets = len(g.vbs)
		all = append(all, p.advising(next).preventing("").because("%s has copies that differ", bucket))
	}
	return all
}

func unreadableCopies(bucket string, copies []cluster.UnreadableCopy) (all List) {
	var nodes []string
	holders := map[uint16][]string{}
	for _, u := range copies {
		nodes, holders[u.VB] = append(nodes, u.Node), append(holders[u.VB], u.Node)
	}
	whole := ofVBuckets(cluster.LevelCritical, cluster.ProblemUnreadable, bucket, len(holders), "with a copy that can't be read from disk")
	whole = whole.on(nodes...).preventing(cluster.Healthy)
	var groups []copyGroup
	for _, u := range copies {
		c := cure{keep: u.Keep, outside: u.Outside}
		if u.Keep == "" {
			c.holders = advice.And(holders[u.VB])
		}
		groups = addCopy(groups, c, u.VB, u.Node)
	}
	for _, g := range groups {
		next := advice.ReplaceUnreadable(bucket, g.keep, lists.Ranges(g.vbs))
		if g.outside != "" {
			next = advice.GiveUpCopy(bucket, g.outside, lists.Ranges(g.vbs))
		}
		next = advice.AfterVerifying(bucket, lists.Ranges(g.vbs), next)
		p := Critical(cluster.ProblemUnreadable, "%s: documents of %s can't be read from disk (%s)",
			bucket, printable.Count(len(g.vbs), "vbucket"), printable.FirstOf(g.names)).in(bucket).on(g.nodes...)
		p.VBuckets = len(g.vbs)
		all = append(all, p.advising(next).partOf(whole))
	}
	return all
}
