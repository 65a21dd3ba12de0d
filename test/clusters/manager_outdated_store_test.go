//go:build long

package clusters

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// outdatedStore is three nodes with a rebalanced bucket, and a copy of the store from before the
// rebalance.
type outdatedStore struct {
	t     *testing.T
	named []func(name string) rebalance.Node
	copy  []byte
	// newest is the map as it was last.
	newest vbmap.Map
}

func (a *outdatedStore) nodes() (nodes []rebalance.Node) {
	for i, named := range a.named {
		nodes = append(nodes, named([]string{"n0", "n1", "n2"}[i]))
	}
	return nodes
}

func newOutdatedStore(t *testing.T) *outdatedStore {
	a := &outdatedStore{
		t: t, named: []func(string) rebalance.Node{clustertest.StartEngine(t), clustertest.StartEngine(t), clustertest.StartEngine(t)},
	}
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{Name: "shop", Nodes: a.nodes()[:2]})
	require.NoError(t, err)
	require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}))
	var text bytes.Buffer
	require.NoError(t, cluster.Backup(t.Context(), &text))
	a.copy = text.Bytes()

	require.NoError(t, cluster.AddNode(t.Context(), a.nodes()[2]))
	run, err := cluster.Rebalance(t.Context(), rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	require.NoError(t, report.Err)
	a.newest, err = cluster.Map(t.Context(), "orders")
	require.NoError(t, err)
	require.NoError(t, cluster.Close(t.Context()))
	return a
}

// states returns the vbuckets of all nodes, to check that nothing has changed them.
func (a *outdatedStore) states() (states []map[uint16]kv.VBucketInfo) {
	for _, node := range a.nodes() {
		client, err := kv.Connect(a.t.Context(), kv.Endpoint{Node: node.Name, Addr: node.Addr}, "orders")
		require.NoError(a.t, err)
		infos, err := client.VBuckets(a.t.Context())
		require.NoError(a.t, err)
		require.NoError(a.t, client.Close())
		states = append(states, infos)
	}
	return states
}

// store restores the copy. With raw, the result looks like a store whose file was copied instead.
func (a *outdatedStore) store(raw bool) store.Store {
	s := store.NewMemory()
	a.t.Cleanup(func() { assert.NoError(a.t, s.Close()) })
	require.NoError(a.t, store.Restore(a.t.Context(), bytes.NewReader(a.copy), s))
	if raw {
		for key, value := range map[string]string{"generation": "1", "copied": "{}"} {
			_, revision, err := s.Get(a.t.Context(), key)
			require.NoError(a.t, err)
			_, err = s.CompareAndSet(a.t.Context(), key, []byte(value), revision)
			require.NoError(a.t, err)
		}
	}
	return s
}

func TestAManagerWithAnOlderStoreDoesNotChangeTheBucket(t *testing.T) {
	for name, raw := range map[string]bool{"a copy of the file": true, "a restored backup": false} {
		t.Run(name, func(t *testing.T) {
			a := newOutdatedStore(t)
			before := a.states()
			cluster := clustertest.Open(t, rebalance.Config{Store: a.store(raw), Nodes: a.nodes()})
			report, err := cluster.Janitor(t.Context())
			require.NoError(t, err)
			var older *rebalance.StoreOlderError
			require.ErrorAs(t, report.Problem(), &older)
			assert.True(t, older.Published.Newer(older.Stored))
			_, err = cluster.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n0"}})
			require.ErrorAs(t, err, &older)
			run, err := cluster.Rebalance(t.Context(), rebalance.Request{})
			require.NoError(t, err)
			refused, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.ErrorAs(t, refused.Err, &older)
			status, err := cluster.Status(t.Context())
			require.NoError(t, err)
			assert.Contains(t, status.Buckets[0].Hold, "shearpin buckets adopt orders")
			assert.Equal(t, before, a.states())

			a.requireAdoption(cluster)
		})
	}
}

// requireAdoption adopts the bucket, and checks that the newest map is then in force.
func (a *outdatedStore) requireAdoption(cluster *rebalance.Cluster) {
	a.t.Helper()
	require.NoError(a.t, cluster.Adopt(a.t.Context(), "orders"))
	report, err := cluster.Janitor(a.t.Context())
	require.NoError(a.t, err)
	require.NoError(a.t, report.Problem())
	chains, err := cluster.Map(a.t.Context(), "orders")
	require.NoError(a.t, err)
	assert.Equal(a.t, a.newest, chains)
	run, err := cluster.Rebalance(a.t.Context(), rebalance.Request{Keep: []string{"n0", "n1"}})
	require.NoError(a.t, err)
	done, err := run.Wait(a.t.Context())
	require.NoError(a.t, err)
	require.NoError(a.t, done.Err)
}

func TestABucketIsAdoptedAfterTheStoreWasLost(t *testing.T) {
	a := newOutdatedStore(t)
	cluster := clustertest.Open(t, rebalance.Config{Name: "shop", Nodes: a.nodes()})
	var taken *rebalance.BucketTakenError
	require.ErrorAs(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}), &taken)
	require.ErrorIs(t, cluster.Adopt(t.Context(), "invoices"), rebalance.ErrNoPublishedMap)
	a.requireAdoption(cluster)
}

// republish replaces a node's map with one that is older by some revisions and has
// another first chain.
func republish(t *testing.T, node rebalance.Node, older float64) {
	t.Helper()
	client, err := kv.Connect(t.Context(), kv.Endpoint{Node: node.Name, Addr: node.Addr}, "orders")
	require.NoError(t, err)
	defer client.Close()
	text, err := client.ClusterConfig(t.Context())
	require.NoError(t, err)
	var config struct {
		Revision float64 `json:"rev"`
		Table    struct {
			Map [][]int `json:"vBucketMap"`
		} `json:"vBucketServerMap"`
	}
	var whole map[string]any
	require.NoError(t, json.Unmarshal(text, &config))
	require.NoError(t, json.Unmarshal(text, &whole))
	slices.Reverse(config.Table.Map[0])
	whole["rev"] = config.Revision - older
	whole["vBucketServerMap"].(map[string]any)["vBucketMap"] = config.Table.Map
	text, err = json.Marshal(whole)
	require.NoError(t, err)
	require.NoError(t, client.SetClusterConfig(t.Context(), "orders", 1, int64(config.Revision-older), text))
}

// Three nodes have three revisions, and the one with the newest is down at first.
func TestAdoptionWaitsForTheNodeWithTheNewestMap(t *testing.T) {
	a := newOutdatedStore(t)
	republish(t, a.nodes()[0], 2)
	republish(t, a.nodes()[1], 1)
	down := new(atomic.Bool)
	down.Store(true)
	cluster := clustertest.Open(t,
		rebalance.Config{Store: a.store(true), Nodes: a.nodes(), Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if down.Load() && addr == a.nodes()[2].Addr {
				return nil, errors.New("no route to host")
			}
			return (&net.Dialer{}).DialContext(ctx, network, addr)
		}})
	report, err := cluster.Janitor(t.Context())
	require.NoError(t, err)
	var older *rebalance.StoreOlderError
	require.ErrorAs(t, report.Problem(), &older)
	assert.Equal(t, "n1", older.Node, "the newest of those that answer")
	var incomplete *rebalance.AdoptIncompleteError
	require.ErrorAs(t, cluster.Adopt(t.Context(), "orders"), &incomplete)
	assert.Equal(t, []string{"n2"}, incomplete.Nodes)

	down.Store(false)
	report, err = cluster.Janitor(t.Context())
	require.NoError(t, err)
	require.ErrorAs(t, report.Problem(), &older)
	assert.Equal(t, "n2", older.Node)
	a.requireAdoption(cluster)
}

// Its copies must not stay active, because other nodes may have the actives by then.
func TestANodeThatWasLeftOutOfAnAdoptionCanReturn(t *testing.T) {
	for name, lost := range map[string]bool{"an older store": false, "a lost store": true} {
		t.Run(name, func(t *testing.T) {
			a := newOutdatedStore(t)
			config := rebalance.Config{Nodes: a.nodes()}
			if !lost {
				config.Store = a.store(true)
			}
			down := new(atomic.Bool)
			config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if down.Load() && addr == a.nodes()[2].Addr {
					return nil, errors.New("no route to host")
				}
				return (&net.Dialer{}).DialContext(ctx, network, addr)
			}
			down.Store(true)
			cluster := clustertest.Open(t, config)
			_, err := cluster.Janitor(t.Context())
			require.NoError(t, err)
			require.NoError(t, cluster.Adopt(t.Context(), "orders", rebalance.AdoptWithout("n2")))

			down.Store(false)
			_, err = cluster.Janitor(t.Context())
			require.NoError(t, err)
			status, err := cluster.Status(t.Context())
			require.NoError(t, err)
			assert.Empty(t, status.Contested)
			run, err := cluster.Rebalance(t.Context(), rebalance.Request{})
			require.NoError(t, err)
			done, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, done.Err)
		})
	}
}

// Restarted engines have no map, but their active copies show that the store is older.
func TestAnOlderStoreIsDetectedFromTheCopiesOfRestartedEngines(t *testing.T) {
	a := newOutdatedStore(t)
	for _, node := range a.nodes() {
		client, err := kv.Connect(t.Context(), kv.Endpoint{Node: node.Name, Addr: node.Addr}, "orders")
		require.NoError(t, err)
		infos, err := client.VBuckets(t.Context())
		require.NoError(t, err)
		for vb, info := range infos {
			if info.State == mcbp.VBucketActive {
				_, err := client.Set(t.Context(), vb, "key", []byte("value"), 0, 0, 0)
				require.NoError(t, err)
			}
		}
		require.NoError(t, client.SetClusterConfig(t.Context(), "orders", 1, 1, []byte(`{}`))) // as good as none
		require.NoError(t, client.Close())
	}
	cluster := clustertest.Open(t, rebalance.Config{Store: a.store(true), Nodes: a.nodes()})
	report, err := cluster.Janitor(t.Context())
	require.NoError(t, err)
	var older *rebalance.StoreOlderError
	require.ErrorAs(t, report.Problem(), &older)
	assert.Equal(t, "n2", older.Node)
	assert.Zero(t, report.Fixes())
	a.requireAdoption(cluster)
}
