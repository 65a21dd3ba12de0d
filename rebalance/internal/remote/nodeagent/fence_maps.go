package nodeagent

import (
	"cmp"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides, from the engines' maps, whether a leader has replaced a node's actives.

// A witness is what one engine knows about a bucket.
type witness struct {
	published publish.Published
	copies    map[uint16]kv.VBucketInfo
}

func isFromManager(p publish.Published) bool { return p.Revision != 0 && !p.Standalone }

// givesAway reports whether another engine's map is newer than the own engine's, and names another
// active for a vbucket that is active on the own engine.
func givesAway(own string, nodes []wire.DirectoryNode, here witness, other publish.Published) bool {
	if !other.Version().Newer(here.published.Version()) {
		return false
	}
	known, ownErr := named(here.published, nodes)
	newer, err := named(other, nodes)
	if ownErr != nil || err != nil { // a malformed map proves nothing
		return false
	}
	for vb, info := range here.copies {
		// A takeover makes a copy active before any map says so. The leader may have died in
		// between, and may have sent the other nodes the results of other moves.
		isArriving := activeIn(known.Map, vb) != own && activeIn(newer.Target, vb) == own
		if info.State == mcbp.VBucketActive && activeIn(newer.Map, vb) != own && !isArriving {
			return true
		}
	}
	return false
}

func activeIn(chains vbmap.Map, vb uint16) string {
	if int(vb) >= len(chains) {
		return vbmap.Undefined
	}
	return chains[vb].Active()
}

// named returns a map with the names of its nodes.
func named(p publish.Published, nodes []wire.DirectoryNode) (store.BucketDoc, error) {
	return p.Document(func(addr string) (string, error) { return nameAt(nodes, addr), nil })
}

// unclaimed returns the vbuckets that the own node's map gives to that node, and that no other node
// can have taken over.
func unclaimed(own string, nodes []wire.DirectoryNode, witnesses map[string]witness) (vbs []uint16, err error) {
	published := witnesses[own].published
	for _, w := range witnesses {
		if w.published.Version().Newer(published.Version()) {
			return nil, nil // a leader has been at work, perhaps on a vbucket without replicas
		}
	}
	doc, err := named(published, nodes)
	if err != nil {
		return nil, err
	}
	for i, chain := range doc.Map {
		vb := uint16(i)
		mayHaveIt := func(node string) bool {
			w, answered := witnesses[node]
			return !answered || w.published.UUID != published.UUID || workercmd.MayHaveReplaced(w.copies[vb], witnesses[own].copies[vb])
		}
		if chain.Active() == own && !slices.ContainsFunc(lists.Exclude(holders(doc, vb), own), mayHaveIt) {
			vbs = append(vbs, vb)
		}
	}
	return vbs, nil
}

// holders returns the nodes that have a copy of a vbucket, or that a rebalance is to give one.
func holders(doc store.BucketDoc, vb uint16) []string {
	chains := vbmap.Map{doc.Map[vb]}
	if int(vb) < len(doc.Target) {
		chains = append(chains, doc.Target[vb])
	}
	return chains.Nodes()
}

// nameAt returns the node that clients find at an address. For an unknown node it returns the
// address, under which there is no witness.
func nameAt(nodes []wire.DirectoryNode, addr string) string {
	for _, n := range nodes {
		if cmp.Or(n.ClientAddr, n.Addr) == addr {
			return n.Name
		}
	}
	return addr
}
