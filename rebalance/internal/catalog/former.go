package catalog

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// These constants limit how many [FormerAgent] and [FormerEngine] records are kept, for each node
// and in total. A record normally stays until we manage to contact that agent or engine, so the
// records of dead machines would otherwise pile up.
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

// OldStreams tracks the replication streams of a bucket that have to be closed after nodes have
// changed their addresses. An engine may still be running at a node's old address, and streaming to
// replicas. Producers lists the nodes whose addresses have changed. Consumers lists the nodes that
// have yet to close their streams from the old addresses.
type OldStreams struct {
	Producers []string `json:"producers"`
	Consumers []string `json:"consumers"`
}

// SetAgent updates FormerAgents when a node's agent is replaced or removed. The old agent is added
// to the list, so that it will be told that the node no longer uses it. The new agent is taken off
// the list, in case the node has used it before.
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

// AbandonEngine records a node's old address when the node gets a new one, because an engine may
// still be running there. It also records, for each of the node's buckets, that all servers have to
// close their streams from that engine. The caller must pass all buckets of the cluster.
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

// appendLimited appends an entry, and drops the oldest entries as necessary to stay within
// [maxFormersPerNode] and [maxFormers]. The function sameNode selects the entries that belong to
// the new entry's node.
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
