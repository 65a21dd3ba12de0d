package vbmap

import (
	"slices"
)

// Map has one chain per vbucket, indexed by vbucket number.
type Map []Chain

// Clone returns a deep copy of m; nil for a nil map.
func (m Map) Clone() Map {
	if m == nil {
		return nil
	}
	places := 0
	for _, chain := range m {
		places += len(chain)
	}
	clone, all := make(Map, len(m)), make(Chain, 0, places) // a slice of its own for each chain would cost ten times as much
	for vb, chain := range m {
		if chain != nil {
			from := len(all)
			all = append(all, chain...)
			clone[vb] = all[from:len(all):len(all)]
		}
	}
	return clone
}

// Equal reports whether both maps have the same chains.
func (m Map) Equal(other Map) bool { return slices.EqualFunc(m, other, Chain.Equal) }

// Nodes returns every node with a copy, sorted.
func (m Map) Nodes() []string {
	seen := map[string]bool{}
	for _, chain := range m {
		for _, node := range chain {
			seen[node] = true
		}
	}
	delete(seen, Undefined)
	nodes := make([]string, 0, len(seen))
	for node := range seen {
		nodes = append(nodes, node)
	}
	slices.Sort(nodes)
	return nodes
}

// Aligned returns a copy of the map in which every chain has the given length. Longer chains are
// truncated, and shorter ones are padded with [Undefined].
func (m Map) Aligned(copies int) Map {
	aligned := make(Map, len(m))
	for vb, chain := range m {
		aligned[vb] = chain.Aligned(copies)
	}
	return aligned
}

// Change is a vbucket whose chain differs between two maps.
type Change struct {
	VB       int
	Old, New Chain
}

// Diff lists the vbuckets whose chains differ, in vbucket order. If only one map has a vbucket, its
// chain in the other counts as empty. The chains are not copied.
func Diff(old, updated Map) []Change {
	var changes []Change
	for vb := range max(len(old), len(updated)) {
		var before, after Chain
		if vb < len(old) {
			before = old[vb]
		}
		if vb < len(updated) {
			after = updated[vb]
		}
		if !before.Equal(after) {
			changes = append(changes, Change{VB: vb, Old: before, New: after})
		}
	}
	return changes
}

// Cost is the cost of getting from one map to another. [Generate] minimises it: first the number of
// copies to build, then the number of vbuckets whose active changes.
type Cost struct {
	// NewCopies is the number of members in new chains that are not in the old ones.
	NewCopies int
	// ActiveChanges is the number of vbuckets whose active changes.
	ActiveChanges int
}

// Less orders costs: fewer new copies first, then fewer changes of actives.
func (c Cost) Less(other Cost) bool {
	if c.NewCopies != other.NewCopies {
		return c.NewCopies < other.NewCopies
	}
	return c.ActiveChanges < other.ActiveChanges
}

// Moving returns the cost of getting from old to updated, which must have the same number of
// vbuckets. A nil old means a bucket without copies.
func Moving(old, updated Map) Cost {
	var cost Cost
	for _, change := range Diff(old, updated) {
		for _, node := range change.New {
			if node != Undefined && !change.Old.Contains(node) {
				cost.NewCopies++
			}
		}
		if change.New.Active() != change.Old.Active() {
			cost.ActiveChanges++
		}
	}
	return cost
}

// Failover returns the map after a hard failover of nodes, with [Chain.Without] for every chain:
// the first remaining replica becomes active. A vbucket without remaining copies is lost; its chain
// is all undefined.
func Failover(m Map, nodes ...string) Map {
	left := make(Map, len(m))
	for vb, chain := range m {
		left[vb] = chain.Without(nodes...)
	}
	return left
}

// GracefulFailover returns the map after a graceful failover of the given nodes. They keep their
// copies, but move behind the other nodes in each chain. So they only stay active for vbuckets that
// have no other copy. Otherwise the order is kept, and empty slots come last. For example, failing
// over n0 turns [n0 n1 n2 -] into [n1 n2 n0 -].
func GracefulFailover(m Map, nodes ...string) Map {
	ordered := make(Map, len(m))
	for vb, chain := range m {
		staying := chain.Without(nodes...).Members()
		leaving := chain.Without(staying...).Members()
		ordered[vb] = append(Chain(staying), leaving...).Aligned(len(chain))
	}
	return ordered
}

// Stream is a replica stream: Consumer gets vbucket VB from Producer.
type Stream struct {
	VB                 int
	Producer, Consumer string
}

// WantedStreams lists the replication streams that a map needs, one from each vbucket's active to
// each of its replicas. A vbucket without an active has none. The list is sorted by vbucket, and
// then by the replica's position in the chain.
func WantedStreams(m Map) []Stream {
	var streams []Stream
	for vb, chain := range m {
		producer := chain.Active()
		if producer == Undefined {
			continue
		}
		for _, consumer := range chain.Replicas() {
			streams = append(streams, Stream{VB: vb, Producer: producer, Consumer: consumer})
		}
	}
	return streams
}
