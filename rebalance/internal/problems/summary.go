package problems

import (
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file shortens the list for people, who shouldn't have to read one cause forty times.

// Summary returns the problems that people should read. It leaves out what the outage sums up, and
// merges the problems that several nodes or many buckets share.
func (l List) Summary() List {
	isShown := func(p Problem) bool { return !p.IsQuiet && (!p.IsDueToOutage || p.Bucket == "") }
	return l.Where(isShown).mergeNodes().mergeBuckets()
}

// sharedByNodes lists the kinds of problem that often have one cause on many nodes, besides the
// problems of new clients.
var sharedByNodes = []cluster.ProblemKind{
	cluster.ProblemNode, cluster.ProblemAgent, cluster.ProblemFull, cluster.ProblemNotPersisting, cluster.ProblemSlow,
	cluster.ProblemWarning, cluster.ProblemContested, cluster.ProblemUsers,
}

// isLike reports whether two problems only differ in their node.
func (p Problem) isLike(other Problem) bool {
	isShared := slices.Contains(sharedByNodes, p.Kind) || (p.IsOfClients && !p.IsManagement)
	if !isShared || p.Kind != other.Kind || p.Level != other.Level || len(p.Nodes) == 0 || len(other.Nodes) != 1 {
		return false
	}
	withoutNode := func(p Problem) string { return strings.ReplaceAll(p.Text, p.Nodes[0], "\x00") }
	return p.Text == other.Text || withoutNode(p) == withoutNode(other)
}

// mergeNodes merges the problems that only differ in their node. The text of the first one lists
// the other nodes at its end.
func (l List) mergeNodes() (merged List) {
	others := map[int][]string{}
	for _, p := range l {
		switch i := slices.IndexFunc(merged, func(first Problem) bool { return first.isLike(p) }); {
		case i < 0:
			merged = append(merged, p)
		case merged[i].Text != p.Text && !slices.Contains(others[i], p.Nodes[0]): // an equal text names all nodes already
			others[i] = append(others[i], p.Nodes[0])
		}
	}
	for i, nodes := range others {
		merged[i].Text += "; the same for " + advice.And(nodes)
		merged[i].Nodes = slices.Concat(merged[i].Nodes, nodes)
	}
	return merged
}

// namedBuckets is how many buckets with the same problem are reported by name. If more buckets have
// the problem, they are summarised together.
const namedBuckets = 2

// mergeBuckets merges the problems that many buckets share, such as too few replicas.
func (l List) mergeBuckets() (merged List) {
	buckets, vbuckets, isReported := map[string]int{}, map[string]int{}, map[string]bool{}
	for _, p := range l {
		buckets[p.predicate]++
		vbuckets[p.predicate] += p.VBuckets
	}
	for _, p := range l {
		switch n := buckets[p.predicate]; {
		case p.predicate == "" || n <= namedBuckets:
			merged = append(merged, p)
		case !isReported[p.predicate]:
			isReported[p.predicate] = true
			p.Text = printable.Count(n, "bucket")
			merged = append(merged, p.counting(vbuckets[p.predicate], p.predicate))
		}
	}
	return merged
}
