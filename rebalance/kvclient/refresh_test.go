package kvclient_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/memnet"
)

// inMemory runs a test in virtual time, with the bucket orders on three nodes and a client that has
// written to all of them.
func inMemory(t *testing.T, test func(*testing.T, *memnet.Network, *rebalance.Cluster, *kvclient.Client)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // a closed connection may still have data in transit
		network := memnet.New(1, time.Millisecond)
		config := rebalance.Config{Dial: network.Dialer("manager"), Management: rebalance.Management{Disabled: true}}
		for _, name := range []string{"n0", "n1", "n2"} {
			node, err := kvnode.Start(kvnode.Options{Name: name, Listener: network.Listen(name + ":11210")})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, node.Close()) })
			config.Nodes = append(config.Nodes, rebalance.Node{Name: name, Addr: name + ":11210"})
		}
		cluster, err := rebalance.Open(t.Context(), config)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, cluster.Close(context.Background())) })
		require.NoError(t, cluster.CreateBucket(t.Context(),
			rebalance.BucketConfig{Name: "orders", VBuckets: 6, AnyVBuckets: true, Replicas: 1}))
		client := connect(t, kvclient.Options{Bucket: "orders", Seeds: []string{"n0:11210"}, Dial: network.Dialer("client")})
		writeAll(t, client)
		test(t, network, cluster, client)
	})
}

const keys = 64

func writeAll(t *testing.T, client *kvclient.Client) {
	t.Helper()
	for i := range keys {
		_, err := client.Set(t.Context(), fmt.Sprint(i), kv.Item{Value: []byte("x")})
		require.NoError(t, err)
	}
}

func TestAFailoverIsNoticedWithoutAnError(t *testing.T) {
	for name, frozen := range map[string]bool{"only the manager can't reach the node": false, "the node is frozen": true} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, network *memnet.Network, cluster *rebalance.Cluster, client *kvclient.Client) {
				network.Forbid("manager", "n0:11210", true)
				network.Stall("client", "n0:11210", frozen)
				defer network.Stall("client", "n0:11210", false)
				_, err := cluster.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n0"}, AllowUnsafe: true})
				require.NoError(t, err)
				actortest.Elapse(2600 * time.Millisecond)
				m, err := client.Map(t.Context())
				require.NoError(t, err)
				for vb := range uint16(m.VBuckets()) {
					addr, _ := m.Active(vb)
					assert.Contains(t, []string{"n1:11210", "n2:11210"}, addr)
				}
			})
		})
	}
}

func TestClientGetsNewMapOfRecreatedBucketImmediately(t *testing.T) {
	inMemory(t, func(t *testing.T, network *memnet.Network, cluster *rebalance.Cluster, client *kvclient.Client) {
		_, err := cluster.DeleteBucket(t.Context(), "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 16, NoReplicas: true}))
		writeAll(t, client)
		fresh := connect(t, kvclient.Options{Bucket: "orders", Seeds: []string{"n1:11210"}, Dial: network.Dialer("fresh")})
		for i := range keys {
			_, err := fresh.Get(t.Context(), fmt.Sprint(i))
			assert.NoError(t, err)
		}
	})
}
