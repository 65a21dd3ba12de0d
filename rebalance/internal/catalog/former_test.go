package catalog

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestOnlyTheLastAddressesOfANodeAreStored(t *testing.T) {
	buckets := []store.BucketDoc{{Name: "orders", Servers: []string{"a", "b", "c"}}, {Name: "other", Servers: []string{"c"}}}
	doc := &ClusterDocument{OldStreams: map[string]OldStreams{"deleted": {}}}
	doc.AbandonEngine(cluster.Node{Name: "a", Addr: "a:1", SystemPort: 2}, buckets)
	for i := range 6 {
		doc.AbandonEngine(cluster.Node{Name: "b", Addr: fmt.Sprint("b:", i)}, buckets)
	}
	text, err := json.Marshal(doc)
	require.NoError(t, err)
	assert.JSONEq(t, `{"schema": 0, "members": null,
		"former_engines": [
			{"node": "a", "addr": "a:1", "system_port": 2},
			{"node": "b", "addr": "b:2"}, {"node": "b", "addr": "b:3"}, {"node": "b", "addr": "b:4"}, {"node": "b", "addr": "b:5"}
		],
		"old_streams": {"orders": {"producers": ["a", "b"], "consumers": ["a", "b", "c"]}}
	}`, string(text))
}
