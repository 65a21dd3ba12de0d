package problems

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// ofOutage says how clients are affected by the nodes that are down. The last argument has the
// problems of all buckets.
func ofOutage(s cluster.Status, down []string, buckets List) List {
	if len(down) == 0 {
		return nil
	}
	actives := 0
	for _, b := range s.Buckets {
		actives += Unreachable(s, b)
	}
	p := Critical(cluster.ProblemOutage, "With %s down, clients cannot use %s, and rebalances fail.",
		advice.And(down), printable.Count(actives, "vbucket")).on(down...)
	p.VBuckets, p.Details = actives, costs(s, buckets.Where(func(p Problem) bool { return p.IsDueToOutage && !p.IsQuiet }))
	if silent := mayBeFenced(s, down); silent != nil {
		p.Details = append(p.Details, "a node that still runs, but is cut off from most others, is fenced by its agent: "+
			"if that is so for "+advice.And(silent)+", repair the network")
	}
	return List{p}
}

// mayBeFenced returns those nodes of the outage that may only be cut off, and whose agents would
// fence them then. The manager can't know whether they have.
func mayBeFenced(s cluster.Status, down []string) (names []string) {
	auto := s.AutoFailover
	if auto == nil || auto.Mode != cluster.AutoFailoverOn || s.Maintenance != nil || len(s.Members) < 3 {
		return nil
	}
	for _, n := range s.Nodes {
		isSilent := n.Problem != cluster.NodeRefused && n.Agent != nil && n.Agent.State == cluster.AgentConnecting
		if isSilent && slices.Contains(down, n.Node) && (auto.Unfenced == nil || !slices.Contains(*auto.Unfenced, n.Node)) {
			names = append(names, n.Node)
		}
	}
	return names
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

// costs describes the problems that an outage causes in the buckets. If many buckets are affected,
// it only gives the totals.
func costs(s cluster.Status, caused List) []string {
	var buckets, notDurable, notWritable, held int
	for _, b := range s.Buckets {
		own := caused.Where(func(p Problem) bool { return p.Bucket == b.Name })
		if len(own) > 0 {
			buckets++
		}
		for _, p := range own.Only(cluster.ProblemNotDurable) {
			notDurable += p.VBuckets
			if b.HasMinDurability() {
				notWritable += p.VBuckets
			}
		}
		for _, p := range own.Only(cluster.ProblemHeldVBuckets) {
			held += p.VBuckets
		}
	}
	if buckets <= namedBuckets {
		return caused.Texts()
	}
	lines := []string{fmt.Sprintf("%d buckets are affected", buckets)}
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
