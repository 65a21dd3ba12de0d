package kvnode

import (
	"cmp"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// From 7.6 on, a map for a bucket that the node doesn't have creates a config-only bucket. Clients
// can select it and get the map, and nothing else. CREATE_BUCKET turns it into a real bucket, which
// keeps the map and the connections.

// isConfigOnly reports whether b only has a map. b may be nil.
func (b *bucket) isConfigOnly() bool { return b != nil && len(b.vbs) == 0 }

// storeConfig sets the cluster map of the named bucket, and returns the bucket and its previous
// map. If the name is empty, it sets the map for connections that have not selected a bucket.
func (n *Node) storeConfig(name string, config *clusterConfig) (b *bucket, old *clusterConfig, status mcbp.Status) {
	if name == "" {
		return nil, n.config.Swap(config), mcbp.StatusSuccess
	}
	n.mu.Lock() // so that the bucket isn't promoted in between
	defer n.mu.Unlock()
	switch b = cmp.Or(n.buckets[name], n.configOnly[name]); {
	case b != nil:
	case n.opts.Version == Version72:
		return nil, nil, mcbp.StatusKeyNotFound
	case len(n.configOnly) >= maxConfigOnly:
		return nil, nil, mcbp.StatusTooBig
	default:
		b = &bucket{node: n, name: name}
		n.configOnly[name] = b
	}
	return b, b.config.Swap(config), mcbp.StatusSuccess
}

// maxConfigOnly limits the number of config-only buckets. It is roughly the number of buckets that
// a real engine supports.
const maxConfigOnly = 100

// promoteConfigOnly is called for a newly created bucket. If the node had a config-only bucket of
// that name, a placeholder that holds nothing but a cluster map, the new bucket replaces it and
// inherits its map and its connections. The caller holds mu.
func (n *Node) promoteConfigOnly(b *bucket) {
	old := n.configOnly[b.name]
	if old == nil {
		return
	}
	delete(n.configOnly, b.name)
	b.config.Store(old.config.Load())
	for c := range n.conns {
		c.bucket.CompareAndSwap(old, b)
	}
}

// checkConfigOnly returns an error status if the selected bucket is config-only and does not
// support op.
func (c *conn) checkConfigOnly(op mcbp.Opcode) mcbp.Status {
	switch {
	case !c.bucket.Load().isConfigOnly(),
		op == mcbp.OpHello, op == mcbp.OpGetErrorMap, op == mcbp.OpGetClusterConfig, op == mcbp.OpSelectBucket:
		return mcbp.StatusSuccess
	case c.features.has(mcbp.FeatureXerror):
		return mcbp.StatusConfigOnly
	}
	return mcbp.StatusNotSupported
}
