package publish

import (
	"encoding/json"
	"net"
	"slices"
	"strconv"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// StandaloneNode describes a node without a manager, which generates the cluster map for its
// clients itself.
type StandaloneNode struct {
	Name string
	// Port is for data, Management for HTTP. TLS means that both use TLS.
	Port, Management int
	TLS              bool
	// Features are the engine's protocol features. They determine which capabilities the node's
	// maps advertise to clients.
	Features []mcbp.Feature
	// Revision is the revision of the node's configurations. It must be higher each time the node
	// starts. The configurations have the epoch 0, so whatever the revision, clients treat any
	// configuration from a manager as newer.
	Revision int64
}

// thisHost is a placeholder that clients replace with the address at which they reached the node,
// so that any of its addresses works.
const thisHost = "$HOST"

// services returns the node's entry in the list of nodes. It leaves out the hostname, so clients
// use the host that they got the list from.
func (n StandaloneNode) services() []configNodeExt {
	if n.TLS {
		return []configNodeExt{{Services: map[string]int{"kvSSL": n.Port, "mgmtSSL": n.Management}}}
	}
	return []configNodeExt{{Services: map[string]int{"kv": n.Port, "mgmt": n.Management}}}
}

// Bucket returns the map of a bucket with all vbuckets on this node.
func (n StandaloneNode) Bucket(name, uuid string, vbuckets int) ([]byte, error) {
	out, err := bucketMap{
		Bucket: name, UUID: uuid, Revision: n.Revision,
		Servers: []Node{{Name: n.Name, Addr: net.JoinHostPort(thisHost, strconv.Itoa(n.Port))}},
		Map:     slices.Repeat(vbmap.Map{{n.Name}}, vbuckets), TLS: n.TLS,
		Clients: store.ClientInfo{Capabilities: capabilitiesOf(n.Features)},
	}.config()
	if err != nil {
		return nil, err
	}
	out.Epoch = 0
	out.Standalone = true
	out.NodesExt = n.services()
	out.Nodes[0].Hostname = net.JoinHostPort(thisHost, strconv.Itoa(n.Management))
	return json.Marshal(out)
}

// List returns the configuration for clients that have not selected a bucket. It also includes the
// names of the buckets, so that a manager that later adds the node to a cluster can see which
// buckets the node already has.
func (n StandaloneNode) List(buckets []string) ([]byte, error) {
	return json.Marshal(nodeListJSON{Revision: n.Revision, NodesExt: n.services(), Standalone: buckets})
}
