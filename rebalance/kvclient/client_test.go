package kvclient_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
)

// These tests have a real manager. Those with nodes that disagree about the map, or lose answers,
// are in the demo's package workload.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var login = kv.Credentials{User: "u", Password: "p"}

func startNode(t *testing.T, name string) rebalance.Node {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: name, User: login.User, Password: login.Password})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	return rebalance.Node{Name: name, Addr: node.Addr()}
}

func open(t *testing.T, node rebalance.Node) *rebalance.Cluster {
	t.Helper()
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{Nodes: []rebalance.Node{node}, Credentials: login})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, cluster.Close(context.Background())) })
	require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 8, NoReplicas: true}))
	return cluster
}

func connect(t *testing.T, o kvclient.Options) *kvclient.Client {
	t.Helper()
	client := kvclient.New(o)
	t.Cleanup(client.Close)
	return client
}

func TestDocumentsAreFoundAfterTheyHaveMoved(t *testing.T) {
	long.Only(t)
	t.Parallel()
	first := startNode(t, "n0")
	second := startNode(t, "n1")
	cluster := open(t, first)
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer frozen.Close()
	client := connect(t, kvclient.Options{
		Bucket: "orders", Seeds: []string{"127.0.0.1:1", frozen.Addr().String(), first.Addr}, Credentials: login, Timeout: 9 * time.Second,
	})
	_, err = client.Get(t.Context(), strings.Repeat("k", 70_000))
	require.ErrorIs(t, err, kvclient.ErrBadKey)
	cas := map[string]uint64{}
	for i := range 20 {
		key := fmt.Sprint(i)
		cas[key], err = client.Set(t.Context(), key, kv.Item{Value: []byte(key), Flags: 7})
		require.NoError(t, err)
	}

	require.NoError(t, cluster.AddNode(t.Context(), second))
	run, err := cluster.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n1"}})
	require.NoError(t, err)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	require.NoError(t, report.Err)

	for key, cas := range cas {
		item, err := client.Get(t.Context(), key)
		require.NoError(t, err)
		assert.Equal(t, kv.Item{Value: []byte(key), CAS: cas, Flags: 7}, item)
		require.ErrorIs(t, client.Delete(t.Context(), key, cas+1), mcbp.StatusKeyExists)
		require.NoError(t, client.Delete(t.Context(), key, cas))
		_, err = client.Get(t.Context(), key)
		require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	}
}

func TestABatchIsSentAlthoughItsConnectionBringsANewerMap(t *testing.T) {
	long.Only(t)
	t.Parallel()
	node := startNode(t, "n0")
	cluster := open(t, node)
	client := connect(t, kvclient.Options{Bucket: "orders", Seeds: []string{node.Addr}, Credentials: login})
	_, err := client.Map(t.Context())
	require.NoError(t, err)
	require.NoError(t, cluster.AddNode(t.Context(), startNode(t, "n1")))
	run, err := cluster.Rebalance(t.Context(), rebalance.Request{})
	require.NoError(t, err)
	_, err = run.Wait(t.Context())
	require.NoError(t, err)

	answers, err := client.Batch(t.Context(), []mcbp.Packet{{Opcode: mcbp.OpGet, Key: []byte("k")}})
	require.NoError(t, err)
	assert.NotNil(t, answers[0])
}

func TestClientReportsWhyItCannotGetMap(t *testing.T) {
	long.Only(t)
	t.Parallel()
	node := startNode(t, "n0")
	open(t, node)
	seeds := []string{node.Addr}
	for want, o := range map[string]kvclient.Options{
		"Seeds is empty": {Bucket: "orders"},
		"sasl":           {Bucket: "orders", Seeds: seeds, Credentials: kv.Credentials{User: "u", Password: "wrong"}, Timeout: time.Hour},
		"select_bucket":  {Bucket: "none", Seeds: seeds, Credentials: login, Timeout: 2 * time.Second},
	} {
		_, err := connect(t, o).Get(t.Context(), "k")
		assert.ErrorContains(t, err, want)
	}
}

func TestARefusedConnectionIsReportedEvenAfterATimeout(t *testing.T) {
	for _, delay := range []time.Duration{0, 600 * time.Millisecond} { // the first attempt gets half of the timeout
		synctest.Test(t, func(t *testing.T) {
			dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
				timing.Sleep(ctx, delay)
				return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
			}
			_, err := connect(t,
				kvclient.Options{Bucket: "orders", Seeds: []string{"n0:11210"}, Dial: dial, Timeout: time.Second}).Get(t.Context(), "k")
			assert.ErrorIs(t, err, syscall.ECONNREFUSED, "refused after %v", delay)
		})
	}
}

func Example() {
	ctx := context.Background()
	must := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	must(err)
	defer node.Close()
	cluster, err := rebalance.Open(ctx, rebalance.Config{Nodes: []rebalance.Node{{Name: "n0", Addr: node.Addr()}}})
	must(err)
	defer func() { must(cluster.Close(ctx)) }()
	must(cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 8, NoReplicas: true}))

	orders := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{node.Addr()}})
	defer orders.Close()
	_, err = orders.Set(ctx, "order-17", kv.Item{Value: []byte(`{"paid":true}`)})
	must(err)
	item, err := orders.Get(ctx, "order-17")
	must(err)
	fmt.Printf("%s\n", item.Value)
	// Output: {"paid":true}
}
