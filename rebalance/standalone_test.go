//go:build long

package rebalance_test

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// serveStandalone makes a node serve a bucket without a manager. Unless value is empty, each
// vbucket gets a document.
func serveStandalone(w *clustertest.World, name string, bucket rebalance.BucketConfig, value string) {
	w.T.Helper()
	node := w.Nodes[name]
	_, text, err := net.SplitHostPort(node.Addr())
	require.NoError(w.T, err)
	port, err := strconv.Atoi(text)
	require.NoError(w.T, err)
	reported := publish.StandaloneNode{Name: name, Port: port, Management: 1, Features: node.Features(), Revision: 1 << 40}
	uuid, err := node.ServeAlone(w.Ctx, bucket.Name, bucket.VBuckets)
	require.NoError(w.T, err)
	m, err := reported.Bucket(bucket.Name, uuid, bucket.VBuckets)
	require.NoError(w.T, err)
	require.NoError(w.T, node.TellAlone(bucket.Name, reported.Revision, m))
	list, err := reported.List([]string{bucket.Name})
	require.NoError(w.T, err)
	require.NoError(w.T, node.TellAlone("", reported.Revision, list))
	if value == "" {
		return
	}
	client, err := kv.Connect(w.Ctx,
		kv.Endpoint{Node: name, Addr: node.Addr(), Credentials: clustertest.Admin, Dial: clustertest.Dialer(w.T, "client")}, bucket.Name)
	require.NoError(w.T, err)
	defer client.Close()
	for vb := range bucket.VBuckets {
		_, err := client.Set(w.Ctx, uint16(vb), "alone", []byte(value), 0, 0, 0)
		require.NoError(w.T, err)
	}
}

// requireStandaloneDocuments checks that the actives in the map have the documents that
// serveStandalone wrote, and that there is no other active.
func requireStandaloneDocuments(w *clustertest.World, bucket rebalance.BucketConfig, value string, nodes ...string) {
	w.T.Helper()
	chains, err := w.Cluster.Map(w.Ctx, bucket.Name)
	require.NoError(w.T, err)
	require.Len(w.T, chains, bucket.VBuckets)
	actives := 0
	for _, name := range nodes {
		client, err := kv.Connect(w.Ctx, kv.Endpoint{Node: name, Addr: w.Nodes[name].Addr(), Credentials: clustertest.Admin}, bucket.Name)
		if err != nil {
			require.ErrorIs(w.T, err, mcbp.StatusKeyNotFound)
			continue
		}
		copies, err := client.VBuckets(w.Ctx)
		require.NoError(w.T, err)
		for vb, info := range copies {
			if info.State != mcbp.VBucketActive {
				continue
			}
			actives++
			assert.Equal(w.T, name, chains[vb].Active())
			document, err := client.Get(w.Ctx, vb, "alone")
			if assert.NoError(w.T, err, "vb %d", vb) {
				assert.Equal(w.T, value, string(document.Value))
			}
		}
		require.NoError(w.T, client.Close())
	}
	assert.Equal(w.T, bucket.VBuckets, actives)
}

var stock = rebalance.BucketConfig{Name: "stock", VBuckets: 16, Replicas: 1}

// A node that has a manager's map admits no clients by itself after a restart. Without that map it
// would, and vbuckets that have moved away would have two actives.
func TestAStandaloneNodeGetsTheClustersMapBeforeAnythingMoves(t *testing.T) {
	script := fault.NewScript(1)
	w := clustertest.NewWith(t, 2, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, func(o *kvnode.Options) { o.Faults = script })
	serveStandalone(w, "n1", stock, "old")
	_, err := script.Add(fault.Rule{
		Match: fault.Match{Node: "n1", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSetClusterConfig}},
		Do:    fault.Delay{For: 300 * time.Millisecond},
	})
	require.NoError(t, err)
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n1")))
	client, err := kv.Connect(w.Ctx, kv.Endpoint{Node: "n1", Addr: w.Nodes["n1"].Addr(), Credentials: clustertest.Admin}, stock.Name)
	require.NoError(t, err)
	defer client.Close()
	text, err := client.ClusterConfig(w.Ctx)
	require.NoError(t, err)
	assert.False(t, publish.Parse(text, stock.Name).Standalone)
}

// Clients keep writing while the node joins and its bucket is spread over the cluster.
func TestAStandaloneNodeBringsItsDocumentsIntoACluster(t *testing.T) {
	w := clustertest.New(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1})
	serveStandalone(w, "n2", stock, "old")
	stop, written := make(chan struct{}), atomic.Int64{}
	var writing sync.WaitGroup
	for writer := range 2 {
		writing.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				vb := uint16((2*i + writer) % stock.VBuckets)
				if !assert.NoError(t, setOnAnyNode(w, stock.Name, vb, fmt.Sprintf("writer-%d", writer), strconv.Itoa(i))) {
					return
				}
				written.Add(1)
			}
		})
	}
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	requireStandaloneDocuments(w, stock, "old", "n0", "n1", "n2")
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
	close(stop)
	writing.Wait()
	require.NotZero(t, written.Load())
	requireStandaloneDocuments(w, stock, "old", "n0", "n1", "n2")
	chains, err := w.Cluster.Map(w.Ctx, stock.Name)
	require.NoError(t, err)
	for vb, chain := range chains {
		assert.Len(t, chain.Members(), 2, "vb %d", vb)
	}
	status, err := w.Cluster.Janitor(w.Ctx)
	require.NoError(t, err)
	assert.NoError(t, status.Problem())

	// Creating the bucket afterwards only sets its options, and works only once.
	stock := stock
	stock.Replicas = 2
	require.NoError(t, w.Cluster.CreateBucket(w.Ctx, stock))
	require.ErrorContains(t, w.Cluster.CreateBucket(w.Ctx, stock), `bucket "stock" exists`)
	requireStandaloneDocuments(w, stock, "old", "n0", "n1", "n2")
}

// setOnAnyNode writes to the node that has the vbucket, wherever it is at the moment.
func setOnAnyNode(w *clustertest.World, bucket string, vb uint16, key, value string) error {
	for {
		for _, name := range []string{"n2", "n0", "n1"} {
			client, err := w.BucketClient(name, bucket)
			if err != nil {
				continue
			}
			_, err = client.Set(w.Ctx, vb, key, []byte(value), 0, 0, 0)
			if err == nil || w.Ctx.Err() != nil {
				return err
			}
		}
		if w.Ctx.Err() != nil {
			return w.Ctx.Err()
		}
	}
}

// The janitor may be faster, which makes no difference.
func TestCreateBucketAdoptsTheDocumentsOfAStandaloneNode(t *testing.T) {
	w := clustertest.New(t, 3, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4})
	serveStandalone(w, "n1", stock, "")
	serveStandalone(w, "n2", stock, "here")
	cluster, err := rebalance.Open(w.Ctx, rebalance.Config{
		Credentials: clustertest.Admin, Nodes: []rebalance.Node{w.Node("n1"), w.Node("n2")}, JanitorInterval: time.Hour,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	w.Cluster = cluster
	wrong := stock
	wrong.VBuckets = 32
	var size *rebalance.BucketSizeError
	require.ErrorAs(t, cluster.CreateBucket(w.Ctx, wrong), &size)
	assert.Equal(t, &rebalance.BucketSizeError{Bucket: stock.Name, Has: 16, Needed: 32, Documents: true}, size)
	require.NoError(t, cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: stock.Name, VBuckets: stock.VBuckets}))
	status, err := cluster.Status(w.Ctx)
	require.NoError(t, err)
	assert.Equal(t, 1, status.Buckets[0].Replicas)
	requireStandaloneDocuments(w, stock, "here", "n2")
	run, err := cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
	requireStandaloneDocuments(w, stock, "here", "n1", "n2")
}

// There is no way to choose between two documents with the same key.
func TestDifferentBucketsWithSameNameAreNotMerged(t *testing.T) {
	w := clustertest.New(t, 4, 2, stock)
	for _, name := range []string{"n2", "n3"} {
		serveStandalone(w, name, rebalance.BucketConfig{Name: "tickets", VBuckets: 8}, name)
	}
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	err := w.Cluster.AddNode(w.Ctx, w.Node("n3"))
	var separate *rebalance.SeparateBucketsError
	require.ErrorAs(t, err, &separate)
	assert.Equal(t, &rebalance.SeparateBucketsError{Bucket: "tickets", Nodes: []string{"n3"}, Exists: true}, separate)
	requireStandaloneDocuments(w, rebalance.BucketConfig{Name: "tickets", VBuckets: 8}, "n2", "n2")
	client, err := w.BucketClient("n3", "tickets")
	require.NoError(t, err)
	document, err := client.Get(w.Ctx, 3, "alone")
	require.NoError(t, err)
	assert.Equal(t, "n3", string(document.Value), "it stays standalone")
}

// A node without a disk forgets that it is part of a cluster. If it restarts standalone and clients
// write to it at once, its new data must not replace the replicas of its old data.
func TestANodeThatRestartsStandaloneDoesNotOverwriteItsReplicas(t *testing.T) {
	t.Parallel()
	for _, watched := range []time.Duration{0, 10 * time.Second} { // the first manager may not have polled the copies since the writes
		t.Run(watched.String(), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) { restartsStandalone(t, watched) })
		})
	}
}

func restartsStandalone(t *testing.T, watched time.Duration) {
	kept := store.NewMemory()
	w := clustertest.New(t, 2, 2, stock, func(c *rebalance.Config) { c.Store = kept })
	written := w.Write(200, "old ")
	chains := w.Map()
	require.Eventually(t, func() bool { return len(w.UnequalReplicas(chains)) == 0 }, 30*time.Second, 10*time.Millisecond)
	actortest.Elapse(watched)
	require.NoError(t, w.Cluster.Close(w.Ctx))
	actortest.Elapse(10 * time.Second) // longer than the lag that a failover accepts
	addr := w.Nodes["n1"].Addr()
	require.NoError(t, w.Nodes["n1"].Close())
	again, err := kvnode.Start(kvnode.Options{
		Name: "n1", Listener: clustertest.Network(t).Listen(addr), User: clustertest.Admin.User, Password: clustertest.Admin.Password,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = again.Close() })
	w.Nodes["n1"] = again
	w.ForgetClient("n1")
	serveStandalone(w, "n1", stock, "new")
	cluster, err := rebalance.Open(w.Ctx, rebalance.Config{
		Store: kept, Credentials: clustertest.Admin, JanitorInterval: time.Hour,
		Dial: clustertest.Dialer(t, "manager"), Management: rebalance.Management{Disabled: true},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	w.Cluster = cluster
	for range 2 {
		var separate *rebalance.SeparateBucketsError
		require.ErrorAs(t, w.Janitor().Problem(), &separate)
		assert.Equal(t, &rebalance.SeparateBucketsError{Bucket: stock.Name, Nodes: []string{"n1"}, Exists: true}, separate)
	}
	request := rebalance.FailoverRequest{Nodes: []string{"n1"}}
	_, err = cluster.Failover(w.Ctx, request)
	require.ErrorAs(t, err, new(*rebalance.UnsafeFailover), "n1 may have taken writes while no manager replicated them")
	request.AllowUnsafe = true
	report, err := cluster.Failover(w.Ctx, request)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	w.RequireDocuments(written)
}

func TestStatusNamesAConfiguredNodeWithDocumentsOfItsOwn(t *testing.T) {
	kept := store.NewMemory()
	w := clustertest.New(t, 2, 1, stock, func(c *rebalance.Config) { c.Store = kept })
	require.NoError(t, w.Cluster.Close(w.Ctx))
	serveStandalone(w, "n1", stock, "its own")
	cluster, err := rebalance.Open(w.Ctx, rebalance.Config{
		Store: kept, Credentials: clustertest.Admin, JanitorInterval: time.Hour, Nodes: []rebalance.Node{w.Node("n0"), w.Node("n1")},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	_, err = cluster.Janitor(w.Ctx)
	require.NoError(t, err)
	status, err := cluster.Status(w.Ctx)
	require.NoError(t, err)
	require.Len(t, status.Contested, 1)
	assert.Equal(t, "n1", status.Contested[0].Node)
	assert.Contains(t, status.Contested[0].Reason, `"stock"`)
}
