package settings

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestConfigIsChecked(t *testing.T) {
	good := cluster.Node{Name: "n0", Addr: "127.0.0.1:11210"}
	_, err := Check(cluster.Config{Nodes: []cluster.Node{good}})
	require.NoError(t, err)
	for name, c := range map[string]cluster.Config{
		"no name":     {Nodes: []cluster.Node{{Addr: good.Addr}}},
		"no port":     {Nodes: []cluster.Node{{Name: "n0", Addr: "127.0.0.1"}}},
		"twice":       {Nodes: []cluster.Node{good, good}},
		"connections": {Nodes: []cluster.Node{good}, Connections: 65},
		"impatient":   {Nodes: []cluster.Node{good}, Limits: cluster.Limits{Frozen: time.Millisecond}},
		"impatient with agents": {
			Nodes: []cluster.Node{{Name: "n0", Addr: good.Addr, Agent: "127.0.0.1:11299"}}, Limits: cluster.Limits{Frozen: 2 * time.Second},
		},
	} {
		_, err := Check(c)
		assert.Error(t, err, name)
	}
	_, err = CheckBucket(cluster.BucketConfig{Name: "orders"})
	require.NoError(t, err)
	for _, b := range []cluster.BucketConfig{
		{}, {Name: "a", VBuckets: -1}, {Name: "a", VBuckets: 65537}, {Name: "a", Replicas: 4}, {Name: "a", QuotaBytes: -1},
	} {
		_, err := CheckBucket(b)
		assert.Error(t, err)
	}
}
