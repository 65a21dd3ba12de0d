package vbmap

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
)

// Node is a node that can hold copies.
type Node struct {
	// Name is the node's name in chains and topologies. It must not be empty.
	Name string
	// Group is the server group (rack, zone) whose nodes may fail together. Groups matter as soon
	// as there is more than one.
	Group string
	// Weight is the node's share of the copies relative to others; 0 means 1.
	Weight int
}

// Params are the input of [Generate].
type Params struct {
	// VBuckets is the number of chains, 1 to [MaxVBuckets].
	VBuckets int
	// Replicas is the number of replicas of each vbucket, 0 to [MaxReplicas]. If there are too few
	// nodes, the remaining positions are [Undefined].
	Replicas int
	// MaxSlaves limits over how many nodes the replicas of one node's actives may be spread. These
	// nodes are called that node's replica nodes. Fewer replica nodes mean fewer connections. 0
	// means [DefaultMaxReplicaNodes], and [NoLimit] allows any number. Any other value must be at
	// least Replicas.
	MaxSlaves int
	// Nodes are the nodes that should hold data: at least one, each name once, in any order.
	Nodes []Node
	// Current is the current map, from which the new one should differ as little as possible; nil
	// if there is none. Its chains may have any length and members.
	Current Map
	// Past has earlier maps of the bucket, newest first. Generate uses them as hints in two ways,
	// and ignores the maps that don't fit the other parameters.
	//
	// First, it tries to reuse a past map, after substituting current nodes for any nodes that are
	// gone. It returns that map if it is as good as a newly generated map, and costs no more to
	// reach.
	//
	// Second, it assumes that a node which is in a past map, but not in the current map, has kept
	// its data. All else being equal, that node gets the same copies again.
	Past []Past
	// OldCopies tells Generate about outdated data that nodes still have. It maps a node's name to
	// the vbuckets for which the node has data, although it isn't in their chains in Current.
	// Entries for nodes that aren't in Nodes are ignored.
	//
	// An outdated copy only has to catch up, so Generate prefers it to a copy that is built from
	// scratch. To reuse more such copies, it will even choose a map from Past that needs more
	// moves.
	//
	// If a node has no entry and isn't in Current, Generate guesses from Past which data the node
	// has kept.
	OldCopies map[string][]uint16
	// Sizes is the amount of data in each vbucket, in bytes or any proportional unit; nil means
	// that all are equal. If it is set, each node gets roughly its share of the data, as long as
	// that costs no extra copies or changes of actives and keeps the counts balanced.
	Sizes []int64
	// Reorder lets Generate change a map that is balanced except for the order of its replicas.
	Reorder bool
	// Seed breaks ties between equally good maps. Equal parameters give equal maps.
	Seed uint64
}

const (
	// MaxVBuckets is the most vbuckets that the protocol allows.
	MaxVBuckets = 1 << 16
	// MaxReplicas is the most replicas that KV nodes support.
	MaxReplicas = 3
	// DefaultMaxReplicaNodes is the default of Params.MaxSlaves.
	DefaultMaxReplicaNodes = 10
	// NoLimit is the value of Params.MaxSlaves that lets every node hold replicas for every other
	// node.
	NoLimit = -1
)

// ErrParams means that no map can be generated for the parameters. The error that wraps
// it says why.
var ErrParams = errors.New("vbmap: unusable parameters")

// Generate makes a map for p with these properties:
//
//   - The numbers of actives on nodes of equal weight differ by at most 1. So do the numbers of
//     replicas, unless groups or MaxSlaves prevent it; then they are as even as possible.
//   - No node appears twice in a chain. Members are undefined only at the end, and only if there
//     are fewer nodes than copies.
//   - Each copy of a vbucket is in a different group, as long as there are enough groups.
//   - The replicas of one node's actives are on at most MaxSlaves other nodes.
//   - Within these limits, getting there from the current map takes few new copies and few changes
//     of actives ([Cost]), and that work is spread evenly over the nodes. If the current map
//     already has all these properties, it is returned unchanged.
//   - If the map changes anyway, or Reorder is set, the replicas are ordered so that a failover
//     would share a node's actives about evenly among the nodes that have their replicas.
//
// The error wraps [ErrParams].
func Generate(p Params) (Map, error) {
	if err := p.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrParams, err)
	}
	best := p.best()
	if p.Sizes != nil {
		// Taking sizes into account must not make the map worse in any other respect. So also
		// generate a map that ignores the sizes, and use that one if it is better.
		without := p
		without.Sizes = nil
		blind := without.best()
		blind.params.Sizes = p.Sizes
		if a, b := blind.visibleGrade(), best.visibleGrade(); slices.Compare(a[:], b[:]) < 0 {
			best = blind
		}
	}
	m := best.chains()
	if p.Reorder || len(Diff(p.Current, m)) > 0 {
		p.evenOutOrder(m)
	}
	return m, nil
}

// best returns the best plan found.
func (p Params) best() *plan {
	var best *plan
	for _, leave := range []func(*plan) bool{(*plan).keep, (*plan).swap} {
		candidate := newPlan(p, rand.New(rand.NewPCG(p.Seed, 0)))
		if !leave(candidate) {
			continue
		}
		if candidate.isPerfect() {
			return candidate
		}
		if best == nil || candidate.betterThan(best) {
			best = candidate
		}
	}
	for attempt := range p.attempts() {
		for _, way := range []func(*plan) bool{(*plan).placeStepwise, (*plan).placeTogether} {
			candidate := newPlan(p, rand.New(rand.NewPCG(p.Seed, uint64(attempt))))
			if !way(candidate) {
				continue
			}
			candidate.settle()
			candidate.evenOutSizes()
			if best == nil || candidate.betterThan(best) {
				best = candidate
			}
		}
	}
	if !best.kept {
		best.spreadMoves()
		best.evenOutSizes()
	}
	for _, past := range p.Past {
		candidate := newPlan(p, rand.New(rand.NewPCG(p.Seed, 0)))
		if candidate.reuse(past) && candidate.noDearerThan(best) {
			best = candidate
			break
		}
	}
	return best
}

func (p Params) check() error {
	switch {
	case p.VBuckets < 1 || p.VBuckets > MaxVBuckets:
		return fmt.Errorf("%d vbuckets, not 1 to %d", p.VBuckets, MaxVBuckets)
	case p.Replicas < 0 || p.Replicas > MaxReplicas:
		return fmt.Errorf("%d replicas, not 0 to %d", p.Replicas, MaxReplicas)
	case p.MaxSlaves < NoLimit || (p.MaxSlaves > 0 && p.MaxSlaves < p.Replicas):
		return fmt.Errorf("MaxSlaves %d is less than %d replicas", p.MaxSlaves, p.Replicas)
	case len(p.Nodes) == 0:
		return errors.New("no nodes")
	case p.Current != nil && len(p.Current) != p.VBuckets:
		return fmt.Errorf("the current map has %d vbuckets, not %d", len(p.Current), p.VBuckets)
	case p.Sizes != nil && len(p.Sizes) != p.VBuckets:
		return fmt.Errorf("sizes for %d vbuckets, not %d", len(p.Sizes), p.VBuckets)
	}
	for vb, size := range p.Sizes {
		if size < 0 || size > maxSize {
			return fmt.Errorf("vb %d has size %d, not 0 to %d", vb, size, maxSize)
		}
	}
	for node, vbs := range p.OldCopies {
		if len(vbs) > 0 && int(slices.Max(vbs)) >= p.VBuckets {
			return fmt.Errorf("node %q has an old copy of vb %d, but there are %d vbuckets", node, slices.Max(vbs), p.VBuckets)
		}
	}
	seen := make(map[string]bool, len(p.Nodes))
	for _, node := range p.Nodes {
		switch {
		case node.Name == Undefined:
			return errors.New("a node has no name")
		case seen[node.Name]:
			return fmt.Errorf("node %q is listed twice", node.Name)
		case node.Weight < 0 || node.Weight > MaxWeight:
			return fmt.Errorf("node %q has weight %d, not 0 to %d", node.Name, node.Weight, MaxWeight)
		}
		seen[node.Name] = true
	}
	return nil
}

// MaxWeight bounds the weight of a node, so that products of weights and vbuckets cannot overflow.
const MaxWeight = 1 << 20

// replicaNodes returns the effective value of MaxSlaves, capped at the number of other nodes.
func (p Params) replicaNodes() int {
	others := len(p.Nodes) - 1
	switch {
	case p.MaxSlaves == NoLimit:
		return others
	case p.MaxSlaves == 0:
		return min(DefaultMaxReplicaNodes, others)
	default:
		return min(p.MaxSlaves, others)
	}
}

// attempts is how many maps are generated with different random numbers, of which the best is used.
// Small maps are cheap, so they get more attempts.
func (p Params) attempts() int {
	const most, budget = 8, 1 << 14
	return max(1, min(most, budget/(p.VBuckets*len(p.Nodes))))
}
