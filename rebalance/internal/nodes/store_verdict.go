package nodes

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides whether the store is out of date, given the nodes' answers. It does no I/O.

// storedMap describes a bucket's map in the store.
type storedMap struct {
	bucket, uuid string
	version      store.Version
	// restored is true if the map comes from a backup, and hasn't yet been confirmed as up to date.
	// In that case, the version above is the one that the map had in the backup.
	restored bool
	// generation is the store's current generation, which is part of each map that is published
	// from it. A restore starts a new generation.
	generation uint64
}

// judge compares the nodes' maps with the store. If the bucket must not be changed, it sets s.hold
// to the reason.
//
// It takes the list of nodes that were queried, and the maps of those that replied. The last
// parameter is the error from the previous check, if that check found a node with newer state than
// the store.
func (s *bucketStaleness) judge(stored storedMap, asked []string, answers map[string]publish.Published, before *cluster.StoreOlderError) {
	var newest *cluster.StoreOlderError
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		m := answers[node]
		ours := stored.restored && m.Epoch == stored.generation
		if m.Name != "" && !ours && (m.UUID != stored.uuid || m.Version().Newer(stored.version)) {
			if newest == nil || m.Version().Newer(newest.Published) {
				newest = &cluster.StoreOlderError{
					Bucket: stored.bucket, Node: node, Published: m.Version(), Stored: stored.version, Rival: s.rival,
				}
			}
			continue
		}
		s.answered[node] = true
		s.compared = s.compared || m.Name != ""
	}
	silent := lists.Exclude(asked, slices.Sorted(maps.Keys(answers))...)
	switch {
	case newest != nil:
		s.hold = newest
	case before != nil && slices.Contains(silent, before.Node):
		s.hold = before // a node's silence doesn't disprove its last answer
	case before != nil && slices.Contains(asked, before.Node) && stored.isStillOlder(before):
		s.hold = before
	case stored.restored && len(silent) > 0:
		s.hold = &cluster.StoreUnconfirmedError{Bucket: stored.bucket, Nodes: silent}
	case len(s.answered) == 0 && len(silent) > 0:
		s.hold = ErrNobodyAnswered
	}
}

// isStillOlder reports whether an earlier [cluster.StoreOlderError] still applies, whatever the
// node reports now. Once a node has shown a newer map, the store counts as outdated until it is
// rebuilt from the nodes.
//
// Comparing the maps' revisions again wouldn't do: the node forgets its map in a restart, and
// unrelated writes raise the stored revision.
func (m storedMap) isStillOlder(verdict *cluster.StoreOlderError) bool {
	hadNewerMap := verdict.Published != store.Version{}
	wasAdopted := !m.restored && m.generation > verdict.Stored.Generation
	return hadNewerMap && !wasAdopted
}

// checkSwappedAddresses returns an error if the members' addresses lead to each other's engines. It
// can tell which member an engine really is, because an engine stores the replication chain of each
// of its active vbuckets, and that chain begins with its own node name.
func checkSwappedAddresses(doc store.BucketDoc, nodes []cluster.Node, answers map[string]workercmd.Copies) error {
	found := map[string]string{} // maps an engine's own name to the member whose address now leads to it
	for _, node := range nodes {
		current := ""
		for vb, c := range answers[node.Name].Copies {
			if c.State != mcbp.VBucketActive || len(c.Topology) == 0 || int(vb) >= len(doc.Map) {
				continue
			}
			name := vbmap.Chain(c.Topology[0]).Active()
			if name == node.Name || name != doc.Map[vb].Active() || (current != "" && name != current) {
				current = ""
				break
			}
			current = name
		}
		if current != "" {
			found[current] = node.Name
		}
	}
	if len(found) == 0 {
		return nil
	}
	e := &cluster.ExchangedNodesError{Bucket: doc.Name, Addrs: map[string]string{}}
	for _, node := range nodes {
		for current, at := range found {
			if at == node.Name {
				e.Addrs[current] = node.Addr
			}
		}
	}
	for _, at := range found {
		if _, known := found[at]; !known {
			e.Addrs[at] = ""
		}
	}
	return e
}

// strayActive returns an error if the active copy of a vbucket is in a place that the store can't
// explain. That is so if the vbucket isn't active on the node that the stored map names, but is
// active on a node outside both its current chain and its target chain. The second parameter maps
// each node to the high seqnos of its active copies.
func strayActive(doc store.BucketDoc, active map[string]map[uint16]uint64) error {
	for i, chain := range doc.Map {
		vb := uint16(i)
		if _, present := active[chain.Active()][vb]; present {
			continue // the janitor handles any other copies
		}
		var wanted vbmap.Chain
		if doc.Target != nil {
			wanted = doc.Target[vb]
		}
		for _, node := range slices.Sorted(maps.Keys(active)) {
			if active[node][vb] > 0 && !chain.Contains(node) && !wanted.Contains(node) {
				return &cluster.StoreOlderError{Bucket: doc.Name, Node: node, VB: vb}
			}
		}
	}
	return nil
}

// foreignActive returns an error if another manager has moved the active copy of a vbucket. It
// recognises such a copy by two signs. The vbucket is active on a different node than the stored
// map says. And the chain that the engine keeps with that copy begins with a name that isn't among
// the bucket's servers.
//
// Without this check, a repair would assume that one of our own moves had made the copy active, and
// would delete the replicas.
func foreignActive(doc store.BucketDoc, answers map[string]workercmd.Copies) error {
	nodes := slices.Sorted(maps.Keys(answers))
	for vb, chain := range doc.Map {
		if answers[chain.Active()].Copies[uint16(vb)].State == mcbp.VBucketActive {
			continue // the janitor handles any other copies
		}
		for _, node := range nodes {
			c := answers[node].Copies[uint16(vb)]
			isForeign := len(c.Topology) > 0 && !slices.Contains(doc.Servers, vbmap.Chain(c.Topology[0]).Active())
			if isForeign && c.State == mcbp.VBucketActive && c.HighSeqno > 0 {
				return &cluster.StoreOlderError{Bucket: doc.Name, Node: node, VB: uint16(vb)}
			}
		}
	}
	return nil
}
