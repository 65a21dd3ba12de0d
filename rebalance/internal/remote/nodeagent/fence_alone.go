package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file lifts a fence without a leader. Otherwise a short fault of the network would stop the
// nodes for as long as the managers are down.
//
// A leader may have come and gone while the node was cut off, so the agent needs proof that no
// failover has begun. A failover only promotes a replica whose engine has taken a newer map. So a
// vbucket may be active again if none of the nodes with its other copies has a newer map.

// A witness is what one engine knows about a bucket.
type witness struct {
	published publish.Published
	copies    map[uint16]kv.VBucketInfo
}

// liftAlone lifts the fence from the vbuckets that have provably not been failed over.
func (f *fence) liftAlone(ctx context.Context, nodes []wire.DirectoryNode) {
	_, failed := engineconn.Each(f.fencedBuckets(), func(bucket string) (any, error) {
		vbs, err := unclaimed(f.host.Node, nodes, f.askWitnesses(ctx, bucket, nodes))
		if err != nil {
			return nil, err
		}
		return f.lift(ctx, bucket, wire.Lift{Active: vbs})
	})
	for bucket, err := range failed {
		f.host.Log.Warn("fence_not_lifted", "node", f.host.Node, "bucket", bucket, "err", err)
	}
}

var errNoMap = errors.New("the engine has no map from a manager")

// askWitnesses returns the answers of the engines that have a manager's map of a bucket. An engine
// loses that map when it restarts.
func (f *fence) askWitnesses(ctx context.Context, bucket string, nodes []wire.DirectoryNode) map[string]witness {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.Name
	}
	// The vbuckets that depend on a node that doesn't answer stay fenced.
	witnesses, _ := engineconn.Each(names, func(node string) (w witness, err error) {
		connection, err := f.host.dial(node, bucket)
		if err != nil {
			return w, err
		}
		defer func() { _ = connection.Close() }()
		if w.copies, err = connection.VBucketStates(ctx); err != nil {
			return w, err
		}
		text, err := connection.ClusterConfig(ctx)
		if w.published = publish.Parse(text, bucket); err == nil && (w.published.Revision == 0 || w.published.Standalone) {
			err = errNoMap
		}
		return w, err
	})
	return witnesses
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
	doc, err := published.Document(func(addr string) (string, error) { return nameAt(nodes, addr), nil })
	if err != nil {
		return nil, err
	}
	for i, chain := range doc.Map {
		vb := uint16(i)
		mayHaveIt := func(node string) bool {
			w, answered := witnesses[node]
			state := w.copies[vb].State
			return !answered || w.published.UUID != published.UUID || state == mcbp.VBucketActive || state == mcbp.VBucketPending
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
