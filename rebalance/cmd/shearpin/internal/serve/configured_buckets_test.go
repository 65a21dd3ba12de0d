package serve_test

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// replicas returns the number of replicas of each bucket.
func (m *testManager) replicas() map[string]int {
	buckets, err := m.client.Buckets(m.t.Context())
	require.NoError(m.t, err)
	all := map[string]int{}
	for _, b := range buckets {
		all[b.Name] = b.Replicas
	}
	return all
}

// reloadWith reloads the configuration with other additions, and waits until a bucket exists.
func (m *testManager) reloadWith(rest, bucket string) {
	require.NoError(m.t, os.WriteFile(m.config.Path, []byte(m.text+rest), 0o600))
	_, err := m.client.Reload(m.t.Context())
	require.NoError(m.t, err)
	require.Eventually(m.t, func() bool {
		status, err := m.client.Status(m.t.Context())
		_, exists := m.replicas()[bucket]
		return err == nil && exists && len(status.Configuration.Missing) == 0
	}, within, 10*time.Millisecond)
}

func TestAMissingNumberOfReplicasMeansTheDefaultAndZeroMeansNone(t *testing.T) {
	m := newTestManager(t, "")
	node, err := kvnode.Start(kvnode.Options{Name: "n2"})
	require.NoError(t, err)
	defer node.Close()
	require.NoError(t, m.manager.Cluster().AddNode(t.Context(), rebalance.Node{Name: "n2", Addr: node.Addr()}))

	made, err := m.client.CreateBucket(t.Context(), client.Bucket{Name: "api", VBuckets: 2})
	require.NoError(t, err)
	assert.Equal(t, new(2), made.Replicas)
	made, err = m.client.CreateBucket(t.Context(), client.Bucket{Name: "api-none", VBuckets: 2, Replicas: new(0)})
	require.NoError(t, err)
	assert.Equal(t, new(0), made.Replicas)
	m.reloadWith("buckets: [{name: file-none, vbuckets: 2, replicas: 0}, {name: file, vbuckets: 2}]\n", "file")
	assert.Equal(t, map[string]int{"api": 2, "api-none": 0, "file": 2, "file-none": 0}, m.replicas())
}

func TestADeletedBucketIsOnlyCreatedAgainIfItIsListedAnew(t *testing.T) {
	const both = "buckets: [{name: orders, vbuckets: 2}, {name: carts, vbuckets: 2}]\n"
	m := newTestManager(t, both)
	m.ready()
	deleteOrders := func() {
		_, err := m.client.DeleteBucket(t.Context(), "orders", client.Erase{Confirm: true})
		require.NoError(t, err)
	}
	deleteOrders()

	m.restart(both, fault.Rule{
		Match: fault.Match{Bucket: "no such bucket", Direction: fault.Received}, Do: fault.Answer{Status: mcbp.StatusNoMemory},
	})
	m.ready()
	_, err := m.client.Ready(t.Context())
	require.NoError(t, err)
	require.NotContains(t, m.replicas(), "orders")
	status, err := m.client.Status(t.Context())
	require.NoError(t, err)
	assert.Empty(t, status.Configuration.Missing)
	require.Len(t, status.Configuration.Differences, 1)
	assert.Equal(t, "orders is in the configuration, but does not exist: remove it there, or create it again",
		status.Configuration.Differences[0].Text)

	m.reloadWith("buckets: [{name: carts, vbuckets: 2}]\n", "carts")
	m.reloadWith(both, "orders")
	deleteOrders()
	m.reloadWith("buckets: [{name: orders, vbuckets: 2}, {name: stock, vbuckets: 2}]\n", "stock")
	assert.NotContains(t, m.replicas(), "orders")
}
