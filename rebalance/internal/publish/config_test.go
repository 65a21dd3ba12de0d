package publish

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func someConfig() bucketMap {
	return bucketMap{
		Bucket: "orders", UUID: "0123", Revision: 42, Replicas: 1,
		Servers: []Node{{Name: "n1", Addr: "127.0.0.1:5001"}, {Name: "n0", Addr: "[::1]:5000"}},
		Map:     vbmap.Map{{"n0", "n1"}, {"n1", ""}, {"", ""}},
	}
}

func TestClusterConfigContainsFieldsThatClientsNeed(t *testing.T) {
	text, err := someConfig().encode()
	require.NoError(t, err)
	assert.JSONEq(t, `{
		"rev": 42, "revEpoch": 1, "name": "orders", "uuid": "0123", "bucketType": "membase", "nodeLocator": "vbucket",
		"bucketCapabilities": ["cbhello", "collections", "durableWrite", "nodesExt"],
		"nodes": [{"hostname": "127.0.0.1:8091", "ports": {"direct": 5001}}, {"hostname": "[::1]:8091", "ports": {"direct": 5000}}],
		"nodesExt": [{"hostname": "127.0.0.1", "services": {"kv": 5001, "mgmt": 8091}}, {"hostname": "::1", "services": {"kv": 5000, "mgmt": 8091}}],
		"vBucketServerMap": {
			"hashAlgorithm": "CRC", "numReplicas": 1, "serverList": ["127.0.0.1:5001", "[::1]:5000"],
			"vBucketMap": [[1, 0], [0, -1], [-1, -1]]
		}
	}`, string(text))
}

// Nodes that use TLS only advertise TLS ports, so clients without TLS get none.
func TestClusterConfigOfNodesWithTLS(t *testing.T) {
	m := someConfig()
	m.TLS = true
	text, err := m.encode()
	require.NoError(t, err)
	var parsed configJSON
	require.NoError(t, json.Unmarshal(text, &parsed))
	assert.Equal(t, map[string]int{"kvSSL": 5001, "mgmt": 8091, "mgmtSSL": 18091}, parsed.NodesExt[0].Services)
	assert.Equal(t, []configNode{{"127.0.0.1:8091", map[string]int{}}, {"[::1]:8091", map[string]int{}}}, parsed.Nodes)
	text, err = encodeNodeList(7, someConfig().Servers, true, manager{})
	require.NoError(t, err)
	var list nodeListJSON
	require.NoError(t, json.Unmarshal(text, &list))
	assert.Equal(t, parsed.NodesExt, list.NodesExt)
}

// Clients outside skip entries without an external address, and the indices of the map would then
// name the wrong nodes.
func TestAllEntriesGetAnExternalAddressIfOneHasIt(t *testing.T) {
	m := someConfig()
	m.Servers[1].External, m.Clients.Management = "gate:6000", "m:8091"
	config, err := m.config()
	require.NoError(t, err)
	var external []alternate
	for _, entry := range config.NodesExt {
		external = append(external, entry.Alternate["external"])
	}
	assert.Equal(t, []alternate{
		{"127.0.0.1", map[string]int{"kv": 5001, "mgmtSSL": 5001}},
		{"gate", map[string]int{"kv": 6000, "mgmtSSL": 6000}},
		{"m", map[string]int{"mgmt": 8091}},
	}, external)
	assert.Equal(t, []string{"127.0.0.1:5001", "[::1]:5000"}, config.VBuckets.Servers, "a lost store is made from these")
}

func TestClusterConfigIncludesFastForwardMap(t *testing.T) {
	m := someConfig()
	m.Target = vbmap.Map{{"n1", "n0"}, {"n1", "n0"}, {"n0", "n1"}}
	text, err := m.encode()
	require.NoError(t, err)
	var parsed struct {
		Table struct {
			Forward [][]int `json:"vBucketMapForward"`
		} `json:"vBucketServerMap"`
	}
	require.NoError(t, json.Unmarshal(text, &parsed))
	assert.Equal(t, [][]int{{0, 1}, {0, 1}, {1, 0}}, parsed.Table.Forward)
}

func TestClusterConfigRefusesUnknownNodes(t *testing.T) {
	m := someConfig()
	m.Map[0][1] = "n9"
	_, err := m.encode()
	require.EqualError(t, err, `vb 0: unknown node "n9"`)
	m = someConfig()
	m.Servers[0].Addr = "nowhere"
	_, err = m.encode()
	require.ErrorContains(t, err, "node n1: ")
}

func TestNodeListContainsFieldsThatClientsNeed(t *testing.T) {
	text, err := encodeNodeList(7, someConfig().Servers, false, manager{})
	require.NoError(t, err)
	assert.JSONEq(t, `{"rev": 7, "revEpoch": 1, "nodesExt": [
		{"hostname": "127.0.0.1", "services": {"kv": 5001, "mgmt": 8091}}, {"hostname": "::1", "services": {"kv": 5000, "mgmt": 8091}}
	]}`, string(text))
	_, err = encodeNodeList(7, []Node{{Name: "n1", Addr: "nowhere"}}, false, manager{})
	require.ErrorContains(t, err, "node n1: ")
}

// Clients ask every listed management port whether the cluster is ready, so only list ports that
// answer and have the protocol that clients use. Some clients also use the other port to
// distinguish nodes.
func TestTheMapListsTheManagersAddress(t *testing.T) {
	m := someConfig()
	m.Clients = store.ClientInfo{Management: "manager.example:9100"}
	for _, tls := range []bool{false, true} {
		m.TLS = tls
		text, err := m.encode()
		require.NoError(t, err)
		var parsed configJSON
		require.NoError(t, json.Unmarshal(text, &parsed))
		data, answering, naming := "kv", "mgmt", "mgmtSSL"
		if tls {
			data, answering, naming = "kvSSL", "mgmtSSL", "mgmt"
		}
		want := []configNodeExt{
			{Hostname: "127.0.0.1", Services: map[string]int{data: 5001, naming: 5001}},
			{Hostname: "::1", Services: map[string]int{data: 5000, naming: 5000}},
			{Hostname: "manager.example", Services: map[string]int{answering: 9100}},
		}
		assert.Equal(t, want, parsed.NodesExt)
		assert.Len(t, parsed.Nodes, 2, "it has no documents")
		text, err = encodeNodeList(7, m.Servers, tls, managerOf(m.Clients))
		require.NoError(t, err)
		var list nodeListJSON
		require.NoError(t, json.Unmarshal(text, &list))
		assert.Equal(t, want, list.NodesExt)
	}
}
