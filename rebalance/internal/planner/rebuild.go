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

// Rebuild selects which chains a rebuild fills.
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
	// Nodes lists the nodes to avoid, by bucket.
	Nodes  map[string][]string
	Copies []Copy
	// Leaving are nodes that only get a replica if no other node can take it.
	Leaving []string
}

func (a Avoid) has(c Copy) bool {
	return slices.Contains(a.Nodes[c.Bucket], c.Node) || slices.Contains(a.Copies, c)
}

// Fill returns a map with as many empty replica slots filled as the nodes allow. Nothing else
// changes, and only the bucket's servers get copies. Each slot goes to a server group that the
// chain lacks, if possible, and within that group to the node with the fewest copies for its
// weight. A tie goes to the node that is already in the most chains that remain to be filled,
// because it can't take a slot in those chains.
func Fill(doc store.BucketDoc, members []cluster.Node, which Rebuild, avoid Avoid) vbmap.Map {
	copies := map[string]int{}
	inShort := map[string]int{}
	groups := map[string]string{}
	for _, chain := range doc.Map {
		for _, node := range chain.Members() {
			copies[node]++
			inShort[node] += len(chain) - len(chain.Members())
		}
	}
	members = slices.DeleteFunc(slices.Clone(members), func(n cluster.Node) bool {
		return copies[n.Name] == 0 && !slices.Contains(doc.Servers, n.Name)
	})
	for _, n := range members {
		groups[n.Name] = n.Group
	}
	filled := doc.Map.Clone()
	for vb, chain := range filled {
		has := len(chain.Members())
		for _, node := range chain.Members() {
			inShort[node] -= len(chain) - has
		}
		if has == 0 || (which == RebuildDurable && insync.Majority(has, len(chain))) {
			continue
		}
		crowd := func(n cluster.Node) int {
			return len(slices.DeleteFunc(chain.Members(), func(other string) bool { return n.Group == "" || groups[other] != n.Group }))
		}
		for place := has; place < len(chain); place++ {
			free := slices.DeleteFunc(slices.Clone(members), func(n cluster.Node) bool {
				return chain.Contains(n.Name) || avoid.has(Copy{doc.Name, uint16(vb), n.Name})
			})
			if len(free) == 0 {
				break
			}
			leaves := func(n cluster.Node) bool { return slices.Contains(avoid.Leaving, n.Name) }
			if staying := slices.DeleteFunc(slices.Clone(free), leaves); len(staying) > 0 {
				free = staying
			}
			best := slices.MinFunc(free, func(a, b cluster.Node) int {
				return cmp.Or(cmp.Compare(crowd(a), crowd(b)),
					cmp.Compare(copies[a.Name]*max(1, b.Weight), copies[b.Name]*max(1, a.Weight)),
					cmp.Compare(inShort[b.Name], inShort[a.Name]))
			})
			chain[place] = best.Name
			copies[best.Name]++
		}
	}
	return filled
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
