package trouble

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Comparisons names the copies that differ or are unreadable, and says when each bucket's copies
// were last compared.
func Comparisons(buckets []cluster.BucketStatus) (found []Finding) {
	for _, b := range buckets {
		c := b.Comparison
		if c == nil {
			continue
		}
		found = slices.Concat(found, unreadableCopies(b.Name, c.Unreadable), differingCopies(b.Name, c.Differences))
		f := findingf(Note, "%s: the last complete comparison of its copies ended at %s", b.Name, Stamp(c.Completed))
		if c.Completed.IsZero() {
			f = findingf(Note, "%s: its copies have not all been compared yet", b.Name)
		}
		if c.Overdue {
			f = findingf(Warning, "%s; a comparison is overdue", f.Text)
			if c.Problem != "" {
				f.Text += ": " + printable.Line(c.Problem)
			}
		}
		found = append(found, f)
	}
	return found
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
	names []string
}

func addCopy(groups []copyGroup, c cure, vb uint16, nodes ...string) []copyGroup {
	i := slices.IndexFunc(groups, func(g copyGroup) bool { return g.cure == c })
	if i < 0 {
		i, groups = len(groups), append(groups, copyGroup{cure: c})
	}
	groups[i].vbs = slices.Compact(append(groups[i].vbs, vb))
	groups[i].names = append(groups[i].names, fmt.Sprintf("vb %d on %s", vb, advice.And(nodes)))
	return groups
}

func differingCopies(bucket string, all []cluster.DifferingCopies) (found []Finding) {
	holders := map[uint16][]string{}
	for _, d := range all {
		holders[d.VB] = lists.Union(holders[d.VB], d.Nodes)
	}
	var groups []copyGroup
	for _, d := range all {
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
		case slices.ContainsFunc(all, wasChosen): // by a keep-copy that was interrupted
			next.Text = "Rebuild the other copies from " + g.keep
		}
		if g.keep != "" || g.outside != "" {
			next = advice.AfterVerifying(bucket, lists.Ranges(g.vbs), next)
		}
		found = append(found, findingf(Warning, "%s: the copies of %s have different documents (%s). %v",
			bucket, printable.Count(len(g.vbs), "vbucket"), FirstOf(g.names), next))
	}
	return found
}

func unreadableCopies(bucket string, all []cluster.UnreadableCopy) (found []Finding) {
	holders := map[uint16][]string{}
	for _, u := range all {
		holders[u.VB] = append(holders[u.VB], u.Node)
	}
	var groups []copyGroup
	for _, u := range all {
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
		found = append(found, findingf(Critical, "%s: documents of %s can't be read from disk (%s). %v",
			bucket, printable.Count(len(g.vbs), "vbucket"), FirstOf(g.names), next))
	}
	return found
}
