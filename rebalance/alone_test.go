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

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
)

// serveAlone makes a node serve a bucket without a manager, with documents if there is a value.
func (w *world) serveAlone(name string, bucket rebalance.BucketConfig, value string) {
	w.t.Helper()
	node := w.nodes[name]
	_, text, err := net.SplitHostPort(node.Addr())
	require.NoError(w.t, err)
	port, err := strconv.Atoi(text)
	require.NoError(w.t, err)
	told := publish.StandaloneNode{Name: name, Port: port, Management: 1, Features: node.Features(), Revision: 1 << 40}
	uuid, err := node.ServeAlone(w.ctx, bucket.Name, bucket.VBuckets)
	require.NoError(w.t, err)
	m, err := told.Bucket(bucket.Name, uuid, bucket.VBuckets)
	require.NoError(w.t, err)
	require.NoError(w.t, node.TellAlone(bucket.Name, told.Revision, m))
	list, err := told.List([]string{bucket.Name})
	require.NoError(w.t, err)
	require.NoError(w.t, node.TellAlone("", told.Revision, list))
	if value == "" {
		return
	}
	client, err := kv.Connect(w.ctx, kv.Endpoint{Node: name, Addr: node.Addr(), Credentials: admin, Dial: dialer(w.t, "client")}, bucket.Name)
	require.NoError(w.t, err)
	defer client.Close()
	for vb := range bucket.VBuckets {
		_, err := client.Set(w.ctx, uint16(vb), "alone", []byte(value), 0, 0, 0)
		require.NoError(w.t, err)
	}
}

// requireAlone requires that the actives of a bucket have the documents that serveAlone wrote, as the map says, and that
// there is no other active.
func (w *world) requireAlone(bucket rebalance.BucketConfig, value string, nodes ...string) {
	w.t.Helper()
	chains, err := w.cluster.Map(w.ctx, bucket.Name)
	require.NoError(w.t, err)
	require.Len(w.t, chains, bucket.VBuckets)
	actives := 0
	for _, name := range nodes {
		client, err := kv.Connect(w.ctx, kv.Endpoint{Node: name, Addr: w.nodes[name].Addr(), Credentials: admin}, bucket.Name)
		if err != nil {
			require.ErrorIs(w.t, err, mcbp.StatusKeyNotFound)
			continue
		}
		copies, err := client.VBuckets(w.ctx)
		require.NoError(w.t, err)
		for vb, is := range copies {
			if is.State != mcbp.VBucketActive {
				continue
			}
			actives++
			assert.Equal(w.t, name, chains[vb].Active())
			document, err := client.Get(w.ctx, vb, "alone")
			if assert.NoError(w.t, err, "vb %d", vb) {
				assert.Equal(w.t, value, string(document.Value))
			}
		}
		require.NoError(w.t, client.Close())
	}
	assert.Equal(w.t, bucket.VBuckets, actives)
}

var stock = rebalance.BucketConfig{Name: "stock", VBuckets: 16, Replicas: 1}

// A node that has a manager's map lets nobody in by itself after a restart. Without one it would, and vbuckets that have moved
// away would be active twice.
func TestANodeIsToldThatItIsNotAloneBeforeAnythingMoves(t *testing.T) {
	script := fault.NewScript(1)
	w := newWorldOf(t, 2, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault, func(o *kvnode.Options) { o.Faults = script })
	w.serveAlone("n1", stock, "old")
	_, err := script.Add(fault.Rule{
		Match: fault.Match{Node: "n1", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSetClusterConfig}}, Do: fault.Delay{For: 300 * time.Millisecond},
	})
	require.NoError(t, err)
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n1")))
	client, err := kv.Connect(w.ctx, kv.Endpoint{Node: "n1", Addr: w.nodes["n1"].Addr(), Credentials: admin}, stock.Name)
	require.NoError(t, err)
	defer client.Close()
	text, err := client.ClusterConfig(w.ctx)
	require.NoError(t, err)
	assert.False(t, publish.Parse(text, stock.Name).Standalone)
}

// Clients write all the time while a node that served them alone becomes part of a cluster and its bucket is spread.
func TestANodeBringsItsDocumentsIntoACluster(t *testing.T) {
	w := newWorld(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}, noFault)
	w.serveAlone("n2", stock, "old")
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
				if !assert.NoError(t, w.setSomewhere(stock.Name, vb, fmt.Sprintf("writer-%d", writer), strconv.Itoa(i))) {
					return
				}
				written.Add(1)
			}
		})
	}
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n2")))
	w.requireAlone(stock, "old", "n0", "n1", "n2")
	run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(w.ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
	close(stop)
	writing.Wait()
	require.NotZero(t, written.Load())
	w.requireAlone(stock, "old", "n0", "n1", "n2")
	chains, err := w.cluster.Map(w.ctx, stock.Name)
	require.NoError(t, err)
	for vb, chain := range chains {
		assert.Len(t, chain.Members(), 2, "vb %d", vb)
	}
	status, err := w.cluster.Janitor(w.ctx)
	require.NoError(t, err)
	assert.NoError(t, status.Problem())

	// Whoever creates it afterwards only chooses its settings, and only once.
	stock := stock
	stock.Replicas = 2
	require.NoError(t, w.cluster.CreateBucket(w.ctx, stock))
	require.ErrorContains(t, w.cluster.CreateBucket(w.ctx, stock), `bucket "stock" exists`)
	w.requireAlone(stock, "old", "n0", "n1", "n2")
}

// setSomewhere writes to the node that has the vbucket, wherever it is at the moment.
func (w *world) setSomewhere(bucket string, vb uint16, key, value string) error {
	for {
		for _, name := range []string{"n2", "n0", "n1"} {
			client, err := w.bucketClient(name, bucket)
			if err != nil {
				continue
			}
			_, err = client.Set(w.ctx, vb, key, []byte(value), 0, 0, 0)
			if err == nil || w.ctx.Err() != nil {
				return err
			}
		}
		if w.ctx.Err() != nil {
			return w.ctx.Err()
		}
	}
}

func (w *world) bucketClient(node, bucket string) (*kv.Client, error) {
	w.connecting <- struct{}{}
	defer func() { <-w.connecting }()
	if client := w.clients[node+"/"+bucket]; client != nil {
		return client, nil
	}
	client, err := kv.Connect(w.ctx, kv.Endpoint{Node: node, Addr: w.nodes[node].Addr(), Credentials: admin}, bucket)
	if err != nil {
		return nil, err
	}
	w.t.Cleanup(func() { _ = client.Close() })
	w.clients[node+"/"+bucket] = client
	return client, nil
}

// The janitor may be faster, which makes no difference.
func TestACreationTakesTheDocumentsOfANodeThatServedAlone(t *testing.T) {
	w := newWorld(t, 3, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 4}, noFault)
	w.serveAlone("n1", stock, "")
	w.serveAlone("n2", stock, "here")
	cluster, err := rebalance.Open(w.ctx, rebalance.Config{Credentials: admin, Nodes: []rebalance.Node{w.node("n1"), w.node("n2")}, JanitorInterval: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	w.cluster = cluster
	wrong := stock
	wrong.VBuckets = 32
	var size *rebalance.BucketSizeError
	require.ErrorAs(t, cluster.CreateBucket(w.ctx, wrong), &size)
	assert.Equal(t, &rebalance.BucketSizeError{Bucket: stock.Name, Has: 16, Needed: 32, Documents: true}, size)
	require.NoError(t, cluster.CreateBucket(w.ctx, stock))
	w.requireAlone(stock, "here", "n2")
	run, err := cluster.Rebalance(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	report, err := run.Wait(w.ctx)
	require.NoError(t, err)
	require.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
	w.requireAlone(stock, "here", "n1", "n2")
}

// Nobody can say which of two documents of one key is the right one.
func TestDifferentBucketsOfOneNameAreNotMerged(t *testing.T) {
	w := newWorld(t, 4, 2, stock, noFault)
	for _, name := range []string{"n2", "n3"} {
		w.serveAlone(name, rebalance.BucketConfig{Name: "tickets", VBuckets: 8}, name)
	}
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n2")))
	err := w.cluster.AddNode(w.ctx, w.node("n3"))
	var separate *rebalance.SeparateBucketsError
	require.ErrorAs(t, err, &separate)
	assert.Equal(t, &rebalance.SeparateBucketsError{Bucket: "tickets", Nodes: []string{"n3"}, Exists: true}, separate)
	w.requireAlone(rebalance.BucketConfig{Name: "tickets", VBuckets: 8}, "n2", "n2")
	client, err := w.bucketClient("n3", "tickets")
	require.NoError(t, err)
	document, err := client.Get(w.ctx, 3, "alone")
	require.NoError(t, err)
	assert.Equal(t, "n3", string(document.Value), "it goes on alone")
}
