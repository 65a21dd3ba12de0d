package planner

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Rebuild selects the chains whose missing replicas a rebalance should recreate.
type Rebuild uint8

const (
	// NoRebuild is an ordinary rebalance.
	NoRebuild Rebuild = iota
	// RebuildDurable fills the chains that are too short for durable writes.
	RebuildDurable
	// RebuildAll fills all chains.
	RebuildAll
)

// Copy names a vbucket on a node.
type Copy struct {
	Bucket string
	VB     uint16
	Node   string
}

// Avoid says where a rebuild must not put replicas.
type Avoid struct {
	// Nodes lists, by bucket, the nodes that must not get new replicas.
	Nodes  map[string][]string
	Copies []Copy
	// Leaving are nodes that only get a replica if no other node can take it.
	Leaving []string
}

func (a Avoid) has(c Copy) bool {
	return slices.Contains(a.Nodes[c.Bucket], c.Node) || slices.Contains(a.Copies, c)
}

// Fill returns the bucket's map with as many empty replica slots filled as the nodes allow. Nothing
// else changes, and only the bucket's servers get copies.
//
// It chooses the node for a slot by these criteria, in order:
//
//  1. Prefer a node in a server group that the chain doesn't have yet.
//  2. Prefer the node with the fewest copies relative to its weight.
//  3. Prefer the node that already belongs to the most chains that remain to be filled. A node
//     can't take a slot in a chain that it is already in, so this node has the fewest other chances
//     to get a replica.
func Fill(doc store.BucketDoc, members []cluster.Node, which Rebuild, avoid Avoid) vbmap.Map {
	f := newFiller(doc, members, avoid)
	filled := doc.Map.Clone()
	for vb, chain := range filled {
		has := len(chain.Members())
		for _, node := range chain.Members() {
			f.inShort[node] -= len(chain) - has
		}
		if has == 0 || (which == RebuildDurable && insync.Majority(has, len(chain))) {
			continue
		}
		for place := has; place < len(chain); place++ {
			if free := f.candidates(vb, chain); len(free) > 0 {
				chain[place] = f.best(free, chain).Name
				f.copies[chain[place]]++
			}
		}
	}
	// The loop above chose each node without knowing the later choices, so the copies may be spread
	// unevenly. Revisit each choice now that all slots are filled.
	for vb, chain := range filled {
		for place, node := range chain {
			if node != doc.Map[vb][place] {
				f.reconsider(vb, chain, place)
			}
		}
	}
	return filled
}

// filler chooses the nodes for a bucket's new replicas.
type filler struct {
	bucket  string
	members []cluster.Node
	avoid   Avoid
	groups  map[string]string
	// copies is the number of vbucket copies on each node.
	//
	// inShort counts, for each node, the empty slots that it can't fill because it is already in
	// their chains. Ties go to the node with the higher count, which has fewer chances to get a
	// replica.
	copies, inShort map[string]int
}

func newFiller(doc store.BucketDoc, members []cluster.Node, avoid Avoid) *filler {
	f := &filler{bucket: doc.Name, avoid: avoid, groups: map[string]string{}, copies: map[string]int{}, inShort: map[string]int{}}
	for _, chain := range doc.Map {
		for _, node := range chain.Members() {
			f.copies[node]++
			f.inShort[node] += len(chain) - len(chain.Members())
		}
	}
	for _, n := range members {
		if f.copies[n.Name] > 0 || slices.Contains(doc.Servers, n.Name) {
			f.members, f.groups[n.Name] = append(f.members, n), n.Group
		}
	}
	return f
}

// candidates returns the nodes that may join a chain.
func (f *filler) candidates(vb int, chain vbmap.Chain) []cluster.Node {
	free := slices.DeleteFunc(slices.Clone(f.members), func(n cluster.Node) bool {
		return chain.Contains(n.Name) || f.avoid.has(Copy{f.bucket, uint16(vb), n.Name})
	})
	leaves := func(n cluster.Node) bool { return slices.Contains(f.avoid.Leaving, n.Name) }
	if staying := slices.DeleteFunc(slices.Clone(free), leaves); len(staying) > 0 {
		return staying
	}
	return free
}

// best returns the candidate that should get a chain's next replica, by the criteria that [Fill]
// describes. If several are equally good, it returns the first of them.
func (f *filler) best(candidates []cluster.Node, chain vbmap.Chain) cluster.Node {
	crowd := func(n cluster.Node) int {
		return len(slices.DeleteFunc(chain.Members(), func(other string) bool { return n.Group == "" || f.groups[other] != n.Group }))
	}
	return slices.MinFunc(candidates, func(a, b cluster.Node) int {
		return cmp.Or(cmp.Compare(crowd(a), crowd(b)),
			cmp.Compare(f.copies[a.Name]*max(1, b.Weight), f.copies[b.Name]*max(1, a.Weight)),
			cmp.Compare(f.inShort[b.Name], f.inShort[a.Name]))
	})
}

// reconsider checks whether the node that [Fill] has put in chain[place] is still the best choice,
// now that all other slots are filled. If another node is strictly better, that node gets the slot.
func (f *filler) reconsider(vb int, chain vbmap.Chain, place int) {
	chosen := chain[place]
	f.copies[chosen]--
	chain[place] = vbmap.Undefined
	free := f.candidates(vb, chain)
	if i := slices.IndexFunc(free, func(n cluster.Node) bool { return n.Name == chosen }); i > 0 {
		free[0], free[i] = free[i], free[0] // so that it wins a tie
	}
	chain[place] = f.best(free, chain).Name
	f.copies[chain[place]]++
}

// NextRebuild returns which chains to fill next, and in which buckets. Chains that are too short
// for durable writes come first. It returns [NoRebuild] if no slot can be filled.
func NextRebuild(docs []store.BucketDoc, members []cluster.Node, avoid Avoid) (which Rebuild, buckets []string) {
	for _, which := range []Rebuild{RebuildDurable, RebuildAll} {
		for _, doc := range docs {
			if len(vbmap.Diff(doc.Map, Fill(doc, members, which, avoid))) > 0 {
				buckets = append(buckets, doc.Name)
			}
		}
		if buckets != nil {
			return which, buckets
		}
	}
	return NoRebuild, nil
}

// CheckRebuildRoom returns a *[cluster.NoRoomError] if nodes certainly lack memory or
// disk for a rebuild.
func (p *Planner) CheckRebuildRoom(ctx context.Context, docs []store.BucketDoc, which Rebuild, avoid Avoid) error {
	var judged []capacity.Bucket
	checked := &surveys{began: time.Now(), byBucket: map[string]map[string]capacity.Node{}}
	for _, doc := range docs {
		has := p.survey(ctx, doc.Name, lists.Union(doc.Servers))
		checked.byBucket[doc.Name] = has
		judged = append(judged, p.capacityInput(ctx, doc, Fill(doc, p.Members.All(), which, avoid), has))
	}
	p.checked.Store(checked)
	return cmp.Or(ctx.Err(), shortage(capacity.Judge(judged)))
}
