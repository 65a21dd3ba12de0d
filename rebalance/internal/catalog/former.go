package catalog

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// These limits apply to the number of former agents, and likewise of former engines. Addresses that
// never respond again would otherwise pile up.
const maxFormersPerNode, maxFormers = 4, 256

// FormerAgent is an agent that may not have been notified yet that its node no longer uses it.
type FormerAgent struct {
	Node  string `json:"node"`
	Agent string `json:"agent"`
}

// FormerEngine is an address that a node has left. Its old engine may still run there, behind a
// partition.
type FormerEngine struct {
	Node       string `json:"node"`
	Addr       string `json:"addr"`
	SystemPort int    `json:"system_port,omitempty"`
}

// OldStreams describes a bucket's replication streams whose source may be an outdated engine: one
// that still runs at an address that its node has moved away from. Producers lists the nodes that
// have moved. Consumers lists the nodes that have yet to close their streams from those old
// engines.
type OldStreams struct {
	Producers []string `json:"producers"`
	Consumers []string `json:"consumers"`
}

// SetAgent records that a node's agent was replaced or removed.
func (d *ClusterDocument) SetAgent(node, was, current string) {
	if was == current {
		return
	}
	others := slices.DeleteFunc(slices.Clone(d.FormerAgents), func(f FormerAgent) bool { return f == FormerAgent{node, current} })
	if was != "" {
		others = appendLimited(others, FormerAgent{node, was}, func(f FormerAgent) bool { return f.Node == node })
	}
	d.FormerAgents = others
}

// AbandonEngine records that a node has moved away from an address, and may have another engine
// now. buckets are all buckets of the cluster.
func (d *ClusterDocument) AbandonEngine(was cluster.Node, buckets []store.BucketDoc) {
	former := FormerEngine{was.Name, was.Addr, was.SystemPort}
	others := slices.DeleteFunc(slices.Clone(d.FormerEngines), func(f FormerEngine) bool { return f == former })
	d.FormerEngines = appendLimited(others, former, func(f FormerEngine) bool { return f.Node == was.Name })
	streams := map[string]OldStreams{}
	for _, bucket := range buckets {
		if old, ok := d.OldStreams[bucket.Name]; slices.Contains(bucket.Servers, was.Name) {
			streams[bucket.Name] = OldStreams{Producers: lists.Union(old.Producers, []string{was.Name}), Consumers: bucket.Servers}
		} else if ok {
			streams[bucket.Name] = old
		}
	}
	d.OldStreams = streams
}

// appendLimited appends an entry, and drops the oldest one if there are too many.
func appendLimited[T any](list []T, entry T, sameNode func(T) bool) []T {
	count := 0
	for _, other := range list {
		if sameNode(other) {
			count++
		}
	}
	if oldest := slices.IndexFunc(list, sameNode); count >= maxFormersPerNode {
		list = slices.Delete(list, oldest, oldest+1)
	}
	return append(list[max(0, len(list)+1-maxFormers):], entry)
}
