package trouble

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Outage says how clients are affected by nodes that are down. Its details list the consequences
// for each bucket.
func Outage(s cluster.Status) []Finding {
	names := goneWithCopies(s)
	if len(names) == 0 {
		return nil
	}
	actives := 0
	for _, b := range s.Buckets {
		actives += conditions.Unreachable(s, b)
	}
	f := findingf(Critical, "With %s down, clients cannot use %s, and rebalances fail.",
		advice.And(names), printable.Count(actives, "vbucket"))
	f.Details, f.Down = consequences(s, names), names
	return []Finding{f}
}

// goneWithCopies returns the nodes that aren't running, but are still in a map. They may include a
// failed-over node whose failover was refused for some vbuckets.
func goneWithCopies(s cluster.Status) (names []string) {
	for _, n := range s.Nodes {
		if n.Gone() &&
			slices.ContainsFunc(s.Buckets, func(b cluster.BucketStatus) bool { return b.Map.Nodes[n.Node] != cluster.CopyCount{} }) {
			names = append(names, n.Node)
		}
	}
	return names
}

// split divides a bucket's status in two. The first result has the problems that are explained by
// the given nodes being down. The second has everything else.
func split(b cluster.BucketStatus, down []string) (explained, rest cluster.BucketStatus) {
	explained, rest = cluster.BucketStatus{Name: b.Name, BucketSettings: b.BucketSettings}, b
	if len(down) == 0 {
		return explained, rest
	}
	isDown := func(node string) bool { return slices.Contains(down, node) }
	rest.Problems, rest.ProblemDetails, rest.Held = nil, nil, nil
	for _, problem := range b.ProblemDetails {
		if problem.Kind != cluster.ProblemHold && slices.ContainsFunc(problem.Nodes, isDown) {
			explained.ProblemDetails = append(explained.ProblemDetails, problem)
		} else {
			rest.ProblemDetails = append(rest.ProblemDetails, problem)
		}
	}
	for _, held := range b.Held {
		if IsTemporary(held.Kind) && isDown(held.Node) {
			explained.Held = append(explained.Held, held)
		} else {
			rest.Held = append(rest.Held, held)
		}
	}
	if slices.ContainsFunc(down, func(name string) bool { return b.Map.Nodes[name] != (cluster.CopyCount{}) }) {
		explained.Map.NotDurable, rest.Map.NotDurable = b.Map.NotDurable, 0
	}
	return explained, rest
}

// namedBuckets is how many buckets with the same problem are reported by name. If more buckets have
// the problem, they are summarised together.
const namedBuckets = 2

// consequences describes how the buckets are affected by the nodes that are down.
func consequences(s cluster.Status, down []string) (lines []string) {
	var buckets, notDurable, notWritable, held int
	for _, b := range s.Buckets {
		explained, _ := split(b, down)
		found := Bucket(explained)
		if len(found) == 0 {
			continue
		}
		if b.HasMinDurability() {
			notWritable += explained.Map.NotDurable
		}
		lines = append(lines, Texts(found)...)
		buckets = buckets + 1
		notDurable = notDurable + explained.Map.NotDurable
		held = held + len(explained.Held)
	}
	if buckets <= namedBuckets {
		return lines
	}
	lines = []string{fmt.Sprintf("%d buckets are affected", buckets)}
	if notDurable > 0 {
		lines = append(lines, printable.Count(notDurable, "vbucket")+" cannot accept durable writes, because too few copies are up")
	}
	if notWritable > 0 {
		lines = append(lines, printable.Count(notWritable, "vbucket")+" cannot accept plain writes either, because of a minimum durability")
	}
	if held > 0 {
		lines = append(lines, "the janitor can't repair "+printable.Count(held, "vbucket")+" meanwhile")
	}
	return lines
}
