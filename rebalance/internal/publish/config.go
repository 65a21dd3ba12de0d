package publish

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file encodes and parses the configurations that nodes hand out to clients. There are two
// kinds: a bucket's map, and the list of nodes for clients that haven't selected a bucket. Both are
// JSON in Couchbase Server's format, with a few extra fields that SDKs ignore.

// bucketMap has the content of a bucket's configuration.
type bucketMap struct {
	Bucket string
	UUID   string
	// Cluster is the cluster's UUID. With it, clients distinguish a recreated bucket from another
	// cluster's bucket of the same name.
	Cluster string
	// Generation is the store's generation; 0 means the first.
	Generation int64
	Revision   int64
	Replicas   int
	// Servers are the nodes in the map, in the order of their indices.
	Servers []Node
	Map     vbmap.Map
	// Target is the fast-forward map, nil if nothing is being moved.
	Target vbmap.Map
	// TLS means that the addresses are for TLS.
	TLS bool
	// Clients has the bucket's capabilities and the manager's addresses.
	Clients store.ClientInfo
	// Settings are the bucket's stored settings.
	Settings Settings
}

// Settings has those stored settings of a bucket that are published with its map.
type Settings struct {
	Kind         cluster.BucketKind
	TombstoneAge cluster.Lifetime
	// TombstoneEdit is when TombstoneAge was last changed. An incremental backup needs to know
	// whether tombstones may have been purged since the previous backup. The current TombstoneAge
	// isn't enough to tell, because it may have been lower in between.
	TombstoneEdit time.Time
	// MinDurability is the durability level that the bucket gives every write. It is published for
	// package route, which needs to know whether even a write without a durability level may have
	// to wait for a replica.
	MinDurability string
}

// The management ports to advertise if the manager does not serve clients. Clients reject a
// configuration without a management port.
const (
	managementPort    = 8091
	managementPortTLS = 18091
)

type configJSON struct {
	Revision     int64           `json:"rev"`
	Epoch        int64           `json:"revEpoch"`
	Name         string          `json:"name"`
	UUID         string          `json:"uuid"`
	Cluster      string          `json:"clusterUUID,omitempty"`
	Type         string          `json:"bucketType"`
	Locator      string          `json:"nodeLocator"`
	Capabilities []string        `json:"bucketCapabilities"`
	Nodes        []configNode    `json:"nodes"`
	NodesExt     []configNodeExt `json:"nodesExt"`
	VBuckets     vbucketTable    `json:"vBucketServerMap"`
	// Standalone means that no manager uses the bucket. Clients ignore this field.
	Standalone bool `json:"alone,omitempty"`
	// TombstoneAge and TombstoneEdit are as in [Published]. Clients ignore them too.
	TombstoneAge  cluster.Lifetime `json:"tombstoneAge,omitempty"`
	TombstoneEdit time.Time        `json:"tombstoneEdit,omitzero"`
	// MinDurability is as in [Settings]. SDKs ignore it.
	MinDurability string `json:"minDurability,omitempty"`
}

type configNode struct {
	Hostname string         `json:"hostname"`
	Ports    map[string]int `json:"ports"`
}

type configNodeExt struct {
	Hostname string         `json:"hostname,omitempty"`
	Services map[string]int `json:"services"`
	Group    string         `json:"serverGroup,omitempty"`
	// Alternate holds the addresses for other networks, keyed by network name.
	Alternate map[string]alternate `json:"alternateAddresses,omitempty"`
}

type alternate struct {
	Hostname string         `json:"hostname"`
	Ports    map[string]int `json:"ports"`
}

// manager holds the addresses at which the manager serves clients. It is zero if the manager serves
// none. external may be empty.
type manager struct{ addr, external string }

func managerOf(c store.ClientInfo) manager { return manager{c.Management, c.External} }

// nodeListJSON is the configuration for clients that have not selected a bucket.
type nodeListJSON struct {
	Revision int64           `json:"rev"`
	Epoch    int64           `json:"revEpoch"`
	NodesExt []configNodeExt `json:"nodesExt"`
	// Stored is the highest revision of any bucket's document at the time when this list was built.
	// Within one generation of the store, a node's list isn't replaced by a list with a lower
	// Stored. That protects against a manager with an outdated store.
	//
	// Comparing Revision wouldn't work, because Revision also grows when the list changes without a
	// write to the store.
	Stored int64 `json:"storeRev,omitempty"`
	// Partial means that the listed nodes may not serve all buckets yet. So if a listed node won't
	// open a bucket, a client shouldn't conclude that it lacks access to the bucket.
	Partial bool `json:"partial,omitempty"`
	// Standalone lists the buckets that the node began to serve by itself, without a manager, when
	// it started.
	Standalone []string `json:"alone,omitempty"`
}

type vbucketTable struct {
	HashAlgorithm string   `json:"hashAlgorithm"`
	Replicas      int      `json:"numReplicas"`
	Servers       []string `json:"serverList"`
	Map           [][]int  `json:"vBucketMap"`
	Forward       [][]int  `json:"vBucketMapForward,omitempty"`
}

// firstGeneration is the generation of a store that was never restored from a copy.
const firstGeneration = 1

// encode returns the configuration. nodes, nodesExt and serverList list the same nodes in the same
// order, because clients differ in which of them they index. It fails if the map names a node that
// is not a server, or an address is not host:port.
func (m bucketMap) encode() ([]byte, error) {
	out, err := m.config()
	if err != nil {
		return nil, err
	}
	return json.Marshal(out)
}

func (m bucketMap) config() (configJSON, error) {
	out := configJSON{
		Revision: m.Revision, Epoch: max(m.Generation, firstGeneration),
		Name: m.Bucket, UUID: m.UUID, Cluster: m.Cluster, Type: "membase", Locator: "vbucket",
		Capabilities: m.Clients.Capabilities, VBuckets: vbucketTable{HashAlgorithm: "CRC", Replicas: m.Replicas},
		TombstoneEdit: m.Settings.TombstoneEdit, MinDurability: m.Settings.MinDurability,
	}
	if m.Settings.Kind == cluster.Ephemeral {
		out.Type = "ephemeral"
		out.TombstoneAge = m.Settings.TombstoneAge
	}
	if out.Capabilities == nil {
		out.Capabilities = defaultCapabilities
	}
	var err error
	if out.NodesExt, err = configNodesExt(m.Servers, m.TLS, managerOf(m.Clients)); err != nil {
		return out, err
	}
	for i, server := range m.Servers {
		ext := out.NodesExt[i]
		node := configNode{Hostname: net.JoinHostPort(ext.Hostname, strconv.Itoa(managementPort)), Ports: map[string]int{}}
		if port, ok := ext.Services["kv"]; ok {
			node.Ports["direct"] = port
		}
		out.Nodes = append(out.Nodes, node)
		out.VBuckets.Servers = append(out.VBuckets.Servers, server.Addr)
	}
	if out.VBuckets.Map, err = m.indices(m.Map); err != nil {
		return out, err
	}
	if out.VBuckets.Forward, err = m.indices(m.Target); err != nil {
		return out, err
	}
	return out, nil
}

// configNodesExt returns the list of nodes with their external addresses, if there are any. If any
// node has an external address, every node gets one, by default its ordinary address: clients skip
// nodes that have none, and the indices in the map would then refer to the wrong nodes.
func configNodesExt(nodes []Node, tls bool, m manager) ([]configNodeExt, error) {
	list, err := listNodes(nodes, tls, m.addr)
	if err != nil || (m.external == "" && !slices.ContainsFunc(nodes, func(n Node) bool { return n.External != "" })) {
		return list, err
	}
	nodes = slices.Clone(nodes)
	for i, node := range nodes {
		nodes[i].Addr = cmp.Or(node.External, node.Addr)
	}
	outside, err := listNodes(nodes, tls, cmp.Or(m.external, m.addr))
	if err != nil {
		return nil, err
	}
	for i := range list {
		list[i].Alternate = map[string]alternate{"external": {outside[i].Hostname, outside[i].Services}}
	}
	return list, nil
}

// listNodes returns the nodesExt entries of a configuration: one for each node, followed by one for
// the manager if it serves clients. The manager has no data, so it appears in none of the
// configuration's other lists.
//
// Such a manager handles all management requests, so clients shouldn't send them to the nodes. Yet
// every node needs a management port, because the Java SDK identifies nodes by host and management
// port, and rejects a list in which a node has none. So each node's data port doubles as a dummy
// management port. It is listed under the name that clients won't use: "mgmtSSL" in a cluster
// without TLS, and "mgmt" in one with TLS.
func listNodes(nodes []Node, tls bool, management string) ([]configNodeExt, error) {
	data := "kv"
	answering := "mgmt"
	naming := "mgmtSSL"
	if tls {
		data = "kvSSL"
		answering, naming = naming, answering
	}
	list := make([]configNodeExt, 0, len(nodes)+1)
	for _, node := range nodes {
		host, port, err := hostAndPort(node.Addr)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w", node.Name, err)
		}
		services := map[string]int{data: port, naming: port}
		if management == "" {
			services = map[string]int{data: port, "mgmt": managementPort}
			if tls {
				services["mgmtSSL"] = managementPortTLS
			}
		}
		list = append(list, configNodeExt{Hostname: host, Services: services, Group: node.Group})
	}
	if management == "" {
		return list, nil
	}
	host, port, err := hostAndPort(management)
	if err != nil {
		return nil, fmt.Errorf("management: %w", err)
	}
	return append(list, configNodeExt{Hostname: host, Services: map[string]int{answering: port}}), nil
}

func hostAndPort(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, err
	}
	port, err = strconv.Atoi(text)
	return host, port, err
}

// encodeNodeList returns the configuration for clients that have not selected a bucket.
func encodeNodeList(revision int64, nodes []Node, tls bool, m manager) ([]byte, error) {
	list, err := configNodesExt(nodes, tls, m)
	if err != nil {
		return nil, err
	}
	return json.Marshal(nodeListJSON{Revision: revision, Epoch: firstGeneration, NodesExt: list})
}

// indices converts a vbucket map to the form that clients read. Each node name becomes an index
// into m.Servers, and an empty slot becomes -1. Every row has m.Replicas+1 entries.
func (m bucketMap) indices(chains vbmap.Map) ([][]int, error) {
	if chains == nil {
		return nil, nil
	}
	places := make(map[string]int, len(m.Servers))
	for i, server := range m.Servers {
		places[server.Name] = i
	}
	table, width := make([][]int, len(chains)), m.Replicas+1
	all := slices.Repeat([]int{-1}, width*len(chains))
	for vb, chain := range chains {
		row := all[vb*width:][:width]
		for i, name := range chain {
			if name == "" || i >= len(row) {
				continue
			}
			place, known := places[name]
			if !known {
				return nil, fmt.Errorf("vb %d: unknown node %q", vb, name)
			}
			row[i] = place
		}
		table[vb] = row
	}
	return table, nil
}

// Published is a bucket's map as a node gives it to clients.
type Published struct {
	Name     string       `json:"name"`
	UUID     string       `json:"uuid"`
	Revision uint64       `json:"rev"`
	Epoch    uint64       `json:"revEpoch"`
	VBuckets vbucketTable `json:"vBucketServerMap"`
	// Standalone means that the node generated the map itself, because no manager uses the bucket.
	Standalone bool `json:"alone"`
	// TombstoneAge is how long an ephemeral bucket keeps its tombstones, as set in the store. It is
	// published so that the setting can be recovered from the nodes' map if the store is lost or
	// outdated.
	TombstoneAge cluster.Lifetime `json:"tombstoneAge"`
	// TombstoneEdit is when TombstoneAge was last changed: see [Settings].
	TombstoneEdit time.Time `json:"tombstoneEdit"`
}

// Parse reads a node's configuration. The result is zero if it is not a map of this bucket.
func Parse(text []byte, bucket string) Published {
	var p Published
	if json.Unmarshal(text, &p) != nil || p.Name != bucket {
		return Published{}
	}
	return p
}

// Version returns the version of the map.
func (p Published) Version() store.Version {
	return store.Version{Generation: p.Epoch, Revision: p.Revision}
}

// Document converts the map to a document for the store. A published map identifies nodes by
// address, but the store uses their names, so the caller passes a function that returns the name of
// the node at an address.
func (p Published) Document(name func(addr string) (string, error)) (doc store.BucketDoc, err error) {
	table := p.VBuckets
	if table.Replicas < 0 || table.Replicas > vbmap.MaxReplicas { // each chain is later padded to this number
		return doc, fmt.Errorf("the map states %d replicas, must be 0 to %d", table.Replicas, vbmap.MaxReplicas)
	}
	doc = store.BucketDoc{Name: p.Name, UUID: p.UUID, VBuckets: len(table.Map), Replicas: table.Replicas}
	for _, addr := range table.Servers {
		server, err := name(addr)
		if err != nil {
			return doc, err
		}
		doc.Servers = append(doc.Servers, server)
	}
	if doc.Map, err = withNodeNames(table.Map, doc.Servers); err == nil && table.Forward != nil {
		doc.Target, err = withNodeNames(table.Forward, doc.Servers)
	}
	return doc, err
}

// withNodeNames replaces indices by node names.
func withNodeNames(table [][]int, servers []string) (vbmap.Map, error) {
	m := make(vbmap.Map, len(table))
	for vb, row := range table {
		for _, place := range row {
			name := vbmap.Undefined
			if place >= len(servers) {
				return nil, fmt.Errorf("vb %d: server index %d is out of range for %d servers", vb, place, len(servers))
			}
			if place >= 0 {
				name = servers[place]
			}
			m[vb] = append(m[vb], name)
		}
	}
	return m, nil
}

// Node is a KV node as clients see it.
type Node struct {
	Name, Addr string
	// External is its address in another network, or empty.
	External string
	// Group is its server group, or empty.
	Group string
	// Active nodes may hold data.
	Active bool
}

// NodeList is passed in place of a bucket name to refer to the list of nodes, which clients get
// before they select a bucket.
const NodeList = ""

// config is an encoded configuration that is ready to be sent to nodes: either a bucket's map or
// the list of nodes.
type config struct {
	revision int64
	config   []byte
	servers  []string
	// management is the manager's address for clients.
	management manager

	// The remaining fields are only set for the [NodeList], not for a bucket's map.

	// byBucket has the servers of each bucket, as of the time when this list of nodes was built.
	byBucket map[string][]string
	// unlisted are the servers that are left out of the [NodeList], because clients might be unable
	// to open a bucket there, as on a restarted node. They are still sent the list, but no caller
	// waits for that, since they may be down.
	unlisted []string
	// stored and partial are as in [nodeListJSON].
	stored  int64
	partial bool
}
