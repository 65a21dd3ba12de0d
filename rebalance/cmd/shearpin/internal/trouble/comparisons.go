package trouble

import (
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Comparisons names the copies that differ, and says when each bucket's copies were last compared.
func Comparisons(buckets []cluster.BucketStatus) (found []Finding) {
	for _, b := range buckets {
		c := b.Comparison
		if c == nil {
			continue
		}
		found = append(found, differingCopies(b.Name, c.Differences)...)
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

// differingCopies returns one finding for all vbuckets that need the same command.
func differingCopies(bucket string, all []cluster.DifferingCopies) (found []Finding) {
	vbs := map[string][]uint16{}
	names := map[string][]string{}
	for _, d := range all {
		vbs[d.Keep] = append(vbs[d.Keep], d.VB)
		names[d.Keep] = append(names[d.Keep], fmt.Sprintf("vb %d on %s", d.VB, advice.And(d.Nodes)))
	}
	for _, keep := range slices.Sorted(maps.Keys(vbs)) {
		distinct := slices.Compact(vbs[keep])
		next := advice.ShowDifferences(bucket, lists.Ranges(distinct))
		if keep != "" {
			next = advice.KeepCopy(bucket, keep, lists.Ranges(distinct))
		}
		found = append(found, findingf(Warning, "%s: the copies of %s have different documents (%s). %v",
			bucket, Count(len(distinct), "vbucket"), FirstOf(names[keep]), next))
	}
	return found
}
