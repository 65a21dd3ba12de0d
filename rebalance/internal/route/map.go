package route

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Map says which nodes have the copies of each vbucket, as published by a node. A Map is immutable.
type Map struct {
	// Epoch and Rev are the map's version. Maps are ordered by Epoch, then by Rev.
	Epoch, Rev int64
	// TombstoneEdit changes whenever the bucket's tombstone age is edited. It is empty if the
	// cluster's manager isn't Shearpin.
	TombstoneEdit string
	// Manager is the address of the manager's own management port. It is empty if the map lists
	// none, as with managers other than Shearpin.
	Manager string
	// ephemeral means that the bucket has no disk. It is also false if the manager doesn't publish
	// the kind of the bucket.
	ephemeral bool
	// minDurability is the level of durability that the bucket gives every write. It is empty if
	// the manager doesn't publish it.
	minDurability string
	// uuid distinguishes the bucket from others of the same name. cluster is the UUID of its
	// cluster, or empty if the manager doesn't publish that.
	uuid, cluster string
	// addrs has the address of each node, or "" for a node without the data service.
	addrs []string
	// chains lists the nodes of each vbucket: first the active, then the replicas. Each entry is an
	// index into addrs, or -1 if that copy doesn't exist.
	chains [][]int
	// forward has the chains that the running rebalance will lead to. It is nil if there is no
	// rebalance.
	forward [][]int
	// isExternal means that addrs has the nodes' external addresses, which are for clients outside
	// the cluster's network.
	isExternal bool
	// replaced is closed when the client replaces this map with a newer one. It is nil in a map
	// that the client never adopted.
	replaced chan struct{}
}

// ErrNoMap means that a node has no vbucket map: no manager has given it one for this bucket.
var ErrNoMap = errors.New("the node has no map of the bucket")

// clusterConfig is the JSON document in which a node publishes its map. It only has the fields that
// this package needs.
type clusterConfig struct {
	Rev           int64  `json:"rev"`
	RevEpoch      int64  `json:"revEpoch"`
	UUID          string `json:"uuid"`
	Cluster       string `json:"clusterUUID"`
	TombstoneEdit string `json:"tombstoneEdit"`
	Type          string `json:"bucketType"`
	MinDurability string `json:"minDurability"`
	// Partial means that some of the listed nodes may not admit clients to all buckets yet. It is
	// only set in the cluster-wide configuration, which a client gets if it hasn't selected a
	// bucket.
	Partial  bool `json:"partial"`
	NodesExt []struct {
		Hostname  string         `json:"hostname"`
		Services  map[string]int `json:"services"`
		Alternate struct {
			External struct {
				Hostname string         `json:"hostname"`
				Ports    map[string]int `json:"ports"`
			} `json:"external"`
		} `json:"alternateAddresses"`
	} `json:"nodesExt"`
	Map struct {
		Chains  [][]int `json:"vBucketMap"`
		Forward [][]int `json:"vBucketMapForward"`
	} `json:"vBucketServerMap"`
}

// parse parses a configuration that was sent by the node at address from. before is the client's
// current map, or nil.
func (o *Options) parse(raw []byte, from string, before *Map) (*Map, error) {
	var doc clusterConfig
	if err := json.Unmarshal(raw, &doc); err != nil {
		return nil, fmt.Errorf("cluster configuration: %w", err)
	}
	if len(doc.Map.Chains) == 0 {
		return nil, ErrNoMap
	}
	m := &Map{Epoch: doc.RevEpoch, Rev: doc.Rev, uuid: doc.UUID, cluster: doc.Cluster, chains: doc.Map.Chains, forward: doc.Map.Forward}
	m.TombstoneEdit = doc.TombstoneEdit
	m.ephemeral = doc.Type == "ephemeral"
	m.minDurability = doc.MinDurability
	m.addrs, m.isExternal = o.addrs(&doc, from, before)
	m.Manager = o.manager(&doc, m.isExternal)
	for _, chains := range [][][]int{m.chains, m.forward} {
		for vb, chain := range chains {
			for _, at := range chain {
				if at < -1 || at >= len(m.addrs) {
					return nil, fmt.Errorf("cluster configuration: vbucket %d refers to node index %d, but there are %d nodes",
						vb, at, len(m.addrs))
				}
			}
		}
	}
	return m, nil
}

// addrs returns the addresses of the nodes in a cluster configuration, and reports whether it has
// chosen their external addresses rather than their internal ones. It is also given the address of
// the configuration's sender, and the client's current map, if there is one.
//
// It chooses the external addresses in these cases:
//   - One of the seeds is an external address.
//   - This is the client's first map, it has external addresses, and no seed is an internal
//     address.
//   - The current map uses external addresses. That choice is kept, because the seeds may have left
//     the cluster since.
func (o *Options) addrs(doc *clusterConfig, from string, before *Map) (addrs []string, isExternal bool) {
	isExternal = before != nil && before.isExternal
	service := "kv"
	if o.TLS != nil {
		service = "kvSSL"
	}
	sender, _, _ := net.SplitHostPort(from) // can't fail: the address has been dialled
	join := func(host string, port int) string {
		if port == 0 {
			return ""
		}
		if host == "" || host == "$HOST" {
			host = sender
		}
		return net.JoinHostPort(host, strconv.Itoa(port))
	}
	var own, external []string
	for _, node := range doc.NodesExt {
		other := node.Alternate.External
		inner := join(node.Hostname, node.Services[service])
		outer := join(cmp.Or(other.Hostname, node.Hostname), cmp.Or(other.Ports[service], node.Services[service]))
		own, external = append(own, inner), append(external, outer)
		isExternal = isExternal || (outer != inner && slices.Contains(o.Seeds, outer))
	}
	hasInternalSeed := slices.ContainsFunc(o.Seeds, func(seed string) bool { return slices.Contains(own, seed) })
	if isExternal || (before == nil && !hasInternalSeed && !slices.Equal(own, external)) {
		return external, true
	}
	return own, false
}

// manager returns the address of the manager, or "". Shearpin lists its manager like a node whose
// only service is the management port.
func (o *Options) manager(doc *clusterConfig, isExternal bool) string {
	service := "mgmt"
	if o.TLS != nil {
		service = "mgmtSSL"
	}
	for _, node := range doc.NodesExt {
		host, port := node.Hostname, node.Services[service]
		if len(node.Services) != 1 || port == 0 {
			continue
		}
		if other := node.Alternate.External; isExternal {
			host, port = cmp.Or(other.Hostname, host), cmp.Or(other.Ports[service], port)
		}
		return net.JoinHostPort(host, strconv.Itoa(port))
	}
	return ""
}

// NewerThan reports whether m was published after old; every map is newer than nil.
func (m *Map) NewerThan(old *Map) bool {
	return old == nil || cmp.Or(cmp.Compare(m.Epoch, old.Epoch), cmp.Compare(m.Rev, old.Rev)) > 0
}

// isRelated reports whether m and other describe the same bucket, or successive buckets with the
// same name in the same cluster. Only the versions of related maps can be compared.
func (m *Map) isRelated(other *Map) bool {
	return m.uuid == other.uuid || (m.cluster != "" && m.cluster == other.cluster)
}

// identity distinguishes a bucket from others of the same name. Two maps with the same identity
// assign every key to the same vbucket.
type identity struct {
	uuid     string
	vbuckets int
}

func (m *Map) identity() identity { return identity{m.uuid, len(m.chains)} }

// UUID identifies the bucket.
func (m *Map) UUID() string { return m.uuid }

// IsEphemeral reports whether the map says that the bucket has no disk.
func (m *Map) IsEphemeral() bool { return m.ephemeral }

// VBuckets is the number of vbuckets.
func (m *Map) VBuckets() int { return len(m.chains) }

// VBucketOf returns the vbucket of a document.
func (m *Map) VBucketOf(key string) uint16 { return vbmap.VBucketOf(key, len(m.chains)) }

// Active returns the address of the node that is active for vb. ok is false if the vbucket
// currently has no active.
func (m *Map) Active(vb uint16) (addr string, ok bool) { return m.at(m.chains, vb, 0), m.Has(vb, 0) }

// next returns the address of the node that a rebalance will make active for vb, or "".
func (m *Map) next(vb uint16) string { return m.at(m.forward, vb, 0) }

// Has reports whether the chain of vb has a node at this position: 0 for the active, 1 for the
// first replica.
func (m *Map) Has(vb uint16, position int) bool { return m.at(m.chains, vb, position) != "" }

// at returns the address of the node at a position in the chain of vb, or "" if there is none.
func (m *Map) at(chains [][]int, vb uint16, position int) string {
	if int(vb) >= len(chains) || position >= len(chains[vb]) || chains[vb][position] < 0 {
		return ""
	}
	return m.addrs[chains[vb][position]]
}

// Addrs returns the addresses of all nodes with the data service.
func (m *Map) Addrs() []string {
	return slices.DeleteFunc(slices.Clone(m.addrs), func(addr string) bool { return addr == "" })
}
