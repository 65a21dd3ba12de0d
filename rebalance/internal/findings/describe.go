package findings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Keep returns the node whose copy an operator should keep: the first node of the given chain whose
// copy is readable and not in doubt (see [Finding.IsGood]). It returns "" if the chain has no such
// copy.
func (f Finding) Keep(chain vbmap.Chain) string {
	return cmp.Or(lists.Keep(chain.Members(), f.IsGood)...)
}

// substitute suggests another node for an operator who wants to keep a copy that is unreadable. It
// prefers the result of [Finding.Keep], and otherwise picks a readable copy in the chain with the
// same [Copy].Variant as the given node's. It returns "" if there is neither.
func (f Finding) substitute(node string, chain vbmap.Chain) string {
	isAlike := func(other string) bool {
		return f.Copies[other].Variant == f.Copies[node].Variant && !f.IsUnreadable(other)
	}
	return cmp.Or(f.Keep(chain), cmp.Or(lists.Keep(chain.Members(), isAlike)...))
}

// Describe returns the open findings in the form in which the status lists them: the pairs of
// copies that differ, and the copies that are unreadable.
func (b Bucket) Describe(chains vbmap.Map) (differing []cluster.DifferingCopies, unreadable []cluster.UnreadableCopy) {
	for _, vb := range b.Open() {
		f := b[vb]
		keep, outside := f.Keep(chains[vb]), ""
		if keep == "" {
			outside = cmp.Or(f.Outside(chains[vb])...)
		}
		base := f.Base
		if _, exists := f.Copies[base]; !exists {
			base = cmp.Or(keep, f.nodes()[0])
		}
		for _, node := range f.nodes() {
			c := f.Copies[node]
			if c.Variant != f.Copies[base].Variant {
				differing = append(differing, cluster.DifferingCopies{
					VB: vb, Nodes: []string{base, node}, Kind: f.Kind, Documents: cmp.Or(c.Documents, f.Copies[base].Documents, 1),
					Keep: keep, Outside: outside,
				})
			}
			if c.Unreadable {
				unreadable = append(unreadable, cluster.UnreadableCopy{VB: vb, Node: node, Keep: keep, Outside: outside})
			}
		}
	}
	return differing, unreadable
}

// Refusal returns the error for a step that is refused because of the findings of the vbuckets in
// vbs. The error wraps [cluster.ErrCopiesInDoubt], and tells the operator what to do first. Refusal
// returns nil if vbs is empty.
func (b Bucket) Refusal(doc store.BucketDoc, vbs []uint16) error {
	if len(vbs) == 0 {
		return nil
	}
	if unknown := slices.DeleteFunc(slices.Clone(vbs), func(vb uint16) bool { return !b[vb].Unknown }); len(unknown) > 0 {
		return fmt.Errorf("the manager has yet to compare the copies of %q again, so it is unknown whether %w; first run %s",
			doc.Name, cluster.ErrCopiesInDoubt, advice.ShowDifferences(doc.Name, lists.Ranges(unknown)).Command)
	}
	if slow := slices.DeleteFunc(slices.Clone(vbs), func(vb uint16) bool { return b[vb].SlowClocks == nil }); len(slow) > 0 {
		return fmt.Errorf("a slow clock on %s may have shortened expiries in %q, so it is unknown whether %w; "+
			"once the clock is right, run %s", advice.And(b[slow[0]].SlowClocks), doc.Name, cluster.ErrCopiesInDoubt,
			advice.ShowDifferences(doc.Name, lists.Ranges(slow)).Command)
	}
	return fmt.Errorf("in vb %s of %q, %w; first %s",
		strings.Join(lists.Ranges(vbs), ", "), doc.Name, cluster.ErrCopiesInDoubt, b.remedy(doc, vbs))
}

// remedy says what an operator has to do about the findings of vbs.
func (b Bucket) remedy(doc store.BucketDoc, vbs []uint16) string {
	byKeep := map[string][]uint16{}
	for _, vb := range vbs {
		keep := b[vb].Keep(doc.Map[vb])
		byKeep[keep] = append(byKeep[keep], vb)
	}
	// If no copy is known to be correct, the advice is to run keep-copy with a node of the
	// operator's choice. A single such command can't cover vbuckets on different nodes, so in that
	// case refer the operator to the status command for details.
	members := func(vb uint16) []string { return slices.Sorted(slices.Values(doc.Map[vb].Members())) }
	undecided := byKeep[""]
	for _, vb := range undecided {
		if !slices.Equal(members(vb), members(undecided[0])) {
			return "follow the advice of " + advice.ShowCopiesInDoubt().Command
		}
	}
	var commands []string
	if undecided != nil { // the choice may give up data
		commands = append(commands, advice.ShowDifferences(doc.Name, lists.Ranges(undecided)).Command)
	}
	for _, keep := range slices.Sorted(maps.Keys(byKeep)) {
		commands = append(commands, advice.KeepCopy(doc.Name, keep, lists.Ranges(byKeep[keep])).Command)
	}
	return "run " + strings.Join(commands, ", and then ")
}

// Promoted returns the warning for a failover that has promoted copies that are unreadable, or may
// have wrong documents. The argument vbs lists the affected vbuckets.
func Promoted(vbs []uint16) string {
	return fmt.Sprintf("the new active of vb %s is unreadable, or may differ from a copy that is right",
		strings.Join(lists.Ranges(vbs), ", "))
}

// Cost returns a warning for an operator who wants to keep one node's copy and discard the others.
// The warning says why documents may be lost. It is "" if f gives no reason to expect that.
func (f Finding) Cost(chain vbmap.Chain, node string) string {
	var costs []string
	if f.IsUnreadable(node) {
		costs = append(costs, "the copy on "+node+" has unreadable documents")
	}
	isRival := func(other string) bool {
		return f.IsUnreadable(other) && f.Copies[other].Variant != f.Copies[node].Variant
	}
	if rivals := lists.Keep(chain.Members(), isRival); rivals != nil && f.Kind == cluster.DiffersDocuments && !f.IsGood(node) {
		costs = append(costs, "the copy on "+node+" may lack documents that "+advice.And(rivals)+" can't read")
	}
	if outside := f.Outside(chain); outside != nil && !f.IsGood(node) {
		costs = append(costs, "the right copy may be on "+advice.And(outside)+", outside the chain")
	}
	return strings.Join(costs, ", and ")
}

// Avoidable checks an operator's request to keep one node's copies of some vbuckets and discard the
// others. It returns the vbuckets in which that would lose documents needlessly, because the node's
// copy is unreadable and a readable copy could be kept instead. The error names that alternative
// for the first such vbucket.
//
// Replicas that the report shows as unreachable or behind are no alternative, because the operator
// isn't allowed to choose them.
func (b Bucket) Avoidable(chains vbmap.Map, node string, vbs []uint16, report *cluster.VerifyReport) (refused []uint16, err error) {
	outOfSync := map[uint16][]string{}
	for _, d := range report.Differences {
		if d.Kind != cluster.DiffersUnreadable && d.Documents == 0 {
			outOfSync[d.VB] = append(outOfSync[d.VB], d.Replica)
		}
	}
	for _, vb := range vbs {
		if keep := b[vb].substitute(node, lists.Exclude(chains[vb], outOfSync[vb]...)); keep != "" && b[vb].IsUnreadable(node) {
			refused = append(refused, vb)
			err = cmp.Or(err, fmt.Errorf("in vb %d, %w: the copy on %s has unreadable documents, but %s can read all; "+
				"keep the copy on %[4]s instead", vb, cluster.ErrCopiesInDoubt, node, keep))
		}
	}
	return refused, err
}
