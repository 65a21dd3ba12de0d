package workload_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	bucket   = "test"
	vbuckets = 4
)

var credentials = kv.Credentials{User: "u", Password: "p"}

// cluster is two embedded nodes, a and b, with a manager's connection to each. At first every
// vbucket is active on a.
type cluster struct {
	t       *testing.T
	nodes   []*kvnode.Node
	manager []*kv.Client
	rev     int64
	owner   [vbuckets]int
	forward [][]int
	tap     tap // of all clients
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{t: t}
	for _, name := range []string{"a", "b"} {
		node, err := kvnode.Start(kvnode.Options{Name: name, User: credentials.User, Password: credentials.Password})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, node.Close()) })
		require.NoError(t, node.CreateBucket(bucket, vbuckets))
		manager, err := kv.Connect(c.ctx(), kv.Endpoint{Node: name, Addr: node.Addr(), Credentials: credentials}, bucket)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, manager.Close()) })
		c.nodes, c.manager = append(c.nodes, node), append(c.manager, manager)
	}
	for vb := range uint16(vbuckets) {
		c.set(0, vb, mcbp.VBucketActive)
		c.set(1, vb, mcbp.VBucketReplica)
	}
	c.publish(0, 1)
	return c
}

func (c *cluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) set(node int, vb uint16, state mcbp.VBucketState) {
	c.t.Helper()
	require.NoError(c.t, c.manager[node].SetVBucket(c.ctx(), vb, state, nil))
	if state == mcbp.VBucketActive {
		c.owner[vb] = node
	}
}

// publish sends the current map, with a new revision, to these nodes.
func (c *cluster) publish(nodes ...int) {
	c.t.Helper()
	c.rev++
	type object = map[string]any
	var ext []any
	for _, node := range c.nodes {
		_, port, err := net.SplitHostPort(node.Addr())
		require.NoError(c.t, err)
		number, err := strconv.Atoi(port)
		require.NoError(c.t, err)
		ext = append(ext, object{"hostname": "127.0.0.1", "services": object{"kv": number, "mgmt": 1}})
	}
	var chains [][]int
	for _, owner := range c.owner {
		chains = append(chains, []int{owner, 1 - owner})
	}
	config, err := json.Marshal(object{
		"rev": c.rev, "revEpoch": 1, "nodesExt": ext, "vBucketServerMap": object{"vBucketMap": chains, "vBucketMapForward": c.forward},
	})
	require.NoError(c.t, err)
	for _, node := range nodes {
		require.NoError(c.t, c.manager[node].SetClusterConfig(c.ctx(), bucket, 1, c.rev, config))
	}
}

// client knows only the first node at first.
func (c *cluster) client() *kvclient.Client {
	client := kvclient.New(kvclient.Options{
		Bucket: bucket, Credentials: credentials, Seeds: []string{c.nodes[0].Addr()}, Dial: c.tap.dial,
	})
	c.t.Cleanup(client.Close)
	return client
}

func (c *cluster) chains() [][]string {
	chains := make([][]string, vbuckets)
	for vb := range chains {
		chains[vb] = []string{"a", "b"}
	}
	return chains
}

func (c *cluster) members() []workload.Node {
	return []workload.Node{{Name: "a", Addr: c.nodes[0].Addr()}, {Name: "b", Addr: c.nodes[1].Addr()}}
}

func corpusOf(docs int) *workload.Corpus {
	return workload.NewCorpus(workload.NewContent(1, 64), docs)
}

func nothing(int) {}

func TestClientFollowsTheMapThatComesWithTheRefusal(t *testing.T) {
	c := newCluster(t)
	client := c.client()
	_, err := client.Set(c.ctx(), "k", kv.Item{Value: []byte("1")})
	require.NoError(t, err)

	vb := vbmap.VBucketOf("k", vbuckets)
	c.set(0, vb, mcbp.VBucketDead)
	c.set(1, vb, mcbp.VBucketActive)
	c.tap.blind.Store(c.nodes[0].Addr()) // and the other node has the old map
	c.publish(0)
	_, err = client.Set(c.ctx(), "k", kv.Item{Value: []byte("2")})
	require.NoError(t, err)
	found, err := client.Get(c.ctx(), "k")
	require.NoError(t, err)
	assert.Equal(t, "2", string(found.Value))
	item, err := c.manager[1].Get(c.ctx(), vb, "k")
	require.NoError(t, err)
	assert.Equal(t, "2", string(item.Value))
}

func TestClientFindsAnUnpublishedTakeover(t *testing.T) {
	c := newCluster(t)
	c.forward = slices.Repeat([][]int{{1, 0}}, vbuckets)
	c.publish(0, 1)
	vb := vbmap.VBucketOf("k", vbuckets)
	c.set(0, vb, mcbp.VBucketDead)
	c.set(1, vb, mcbp.VBucketActive)

	_, err := c.client().Set(c.ctx(), "k", kv.Item{Value: []byte("1")})
	require.NoError(t, err)
	item, err := c.manager[1].Get(c.ctx(), vb, "k")
	require.NoError(t, err)
	assert.Equal(t, "1", string(item.Value))
}

// tap makes connections with faults. The node at the address blind refuses requests for the map.
// With lose, the next answer to a SET is lost: the node has executed it, but the client never
// knows.
type tap struct {
	blind atomic.Value
	lose  atomic.Bool
}

func (t *tap) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return &tappedConn{Conn: conn, tap: t}, err
}

type tappedConn struct {
	net.Conn
	tap  *tap
	lost atomic.Bool
}

func (c *tappedConn) Write(b []byte) (int, error) {
	switch mcbp.Frame(b).Opcode() {
	case mcbp.OpGetClusterConfig:
		if c.tap.blind.Load() == c.RemoteAddr().String() {
			b = slices.Clone(b)
			b[23] = 1 // a CAS makes the request invalid
		}
	case mcbp.OpSet:
		if c.tap.lose.CompareAndSwap(true, false) {
			c.lost.Store(true)
		}
	}
	return c.Conn.Write(b)
}

func (c *tappedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.lost.Load() {
		return 0, errors.Join(io.EOF, c.Close())
	}
	return n, err
}

func TestClientWaitsForAnActiveToAppear(t *testing.T) {
	c := newCluster(t)
	client := c.client()
	_, err := client.Get(c.ctx(), "k")
	require.ErrorIs(t, err, mcbp.StatusKeyNotFound)

	vb := vbmap.VBucketOf("k", vbuckets)
	c.set(0, vb, mcbp.VBucketDead)
	done := make(chan error, 1)
	go func() {
		_, err := client.Set(c.ctx(), "k", kv.Item{Value: []byte("1")})
		done <- err
	}()
	c.set(1, vb, mcbp.VBucketActive)
	c.publish(1)
	require.NoError(t, <-done, "only b knows the new map: a refused client asks other nodes too")
}

func TestClientReturnsLastResponseWhenGivingUp(t *testing.T) {
	long.Only(t)
	c := newCluster(t)
	client := c.client()
	_, err := client.Get(c.ctx(), "k")
	require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	c.set(0, vbmap.VBucketOf("k", vbuckets), mcbp.VBucketDead)

	late := errors.New("too late")
	ctx, cancel := context.WithTimeoutCause(t.Context(), 300*time.Millisecond, late)
	defer cancel()
	_, err = client.Get(ctx, "k")
	require.ErrorIs(t, err, late)
	assert.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
}

func TestClosedClientRejectsRequests(t *testing.T) {
	c := newCluster(t)
	client := c.client()
	client.Close()
	_, err := client.Get(c.ctx(), "k")
	require.ErrorIs(t, err, kvclient.ErrClosed)
}

func TestLoadAndVerify(t *testing.T) {
	c := newCluster(t)
	clients := []*kvclient.Client{c.client(), c.client()}
	corpus := corpusOf(1000)
	var last atomic.Int64
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, func(done int) { last.Store(int64(done)) }))
	assert.EqualValues(t, 1000, last.Load())
	assert.Equal(t, 1000, corpus.Ledger.AckedWrites())

	writers := workload.StartWriters(c.ctx(), clients, corpus, 1)
	require.Eventually(t, func() bool { return corpus.Ledger.AckedWrites() > 1050 }, 20*time.Second, time.Millisecond)
	require.NoError(t, writers.Stop())
	acked := corpus.Ledger.AckedWrites()
	require.NoError(t, writers.Stop(), "stopping twice is harmless")

	losses, err := workload.VerifyDocuments(c.ctx(), clients, corpus, nothing)
	require.NoError(t, err)
	assert.Empty(t, losses)
	assert.Equal(t, acked, corpus.Ledger.AckedWrites())
}

func TestVerifyFindsEveryKindOfLoss(t *testing.T) {
	c := newCluster(t)
	clients := []*kvclient.Client{c.client()}
	corpus := corpusOf(20)
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, nothing))
	at := func(doc int) (uint16, string) {
		key := corpus.Content.Key(doc)
		return vbmap.VBucketOf(key, vbuckets), key
	}
	vb, gone := at(3)
	_, err := c.manager[0].Delete(c.ctx(), vb, gone, 0)
	require.NoError(t, err)
	vb, alien := at(5)
	_, err = c.manager[0].Set(c.ctx(), vb, alien, []byte("somebody else's"), 0, 0, 0)
	require.NoError(t, err)
	vb, swapped := at(7)
	_, err = c.manager[0].Set(c.ctx(), vb, swapped, corpus.Content.Value(8, 1), 0, 0, 0)
	require.NoError(t, err)

	losses, err := workload.VerifyDocuments(c.ctx(), clients, corpus, nothing)
	require.NoError(t, err)
	assert.Equal(t, []workload.Loss{
		{Key: gone, Acked: 1, Sent: 1, Found: workload.Found{}},
		{Key: alien, Acked: 1, Sent: 1, Found: workload.Found{Exists: true}},
		{Key: swapped, Acked: 1, Sent: 1, Found: workload.Found{Exists: true}},
	}, losses)
	assert.Equal(t, "doc-00000003: version 1 was acknowledged (last sent 1), found no document", losses[0].String())
}

// A loss that a later write has covered up is still a loss: each write checks its predecessor.
func TestWriterDetectsLostWriteWhenOverwritingIt(t *testing.T) {
	c := newCluster(t)
	clients := []*kvclient.Client{c.client()}
	corpus := corpusOf(1)
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, nothing))
	key := corpus.Content.Key(0)
	vb := vbmap.VBucketOf(key, vbuckets)
	_, err := c.manager[0].Delete(c.ctx(), vb, key, 0)
	require.NoError(t, err)

	writers := workload.StartWriters(c.ctx(), clients, corpus, 1)
	require.Eventually(t, func() bool { return corpus.Ledger.AckedWrites() > 1 }, 20*time.Second, time.Millisecond)
	require.NoError(t, writers.Stop())

	losses, err := workload.VerifyDocuments(c.ctx(), clients, corpus, nothing)
	require.NoError(t, err)
	assert.Equal(t, []workload.Loss{{Key: key, Acked: 1, Sent: 2}}, losses)
}

func TestUnansweredWriteIsRepeatedSafely(t *testing.T) {
	c := newCluster(t)
	c.tap.lose.Store(true)
	clients := []*kvclient.Client{c.client()}
	corpus := corpusOf(1)
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, nothing))

	writers := workload.StartWriters(c.ctx(), clients, corpus, 1)
	require.Eventually(t, func() bool { return corpus.Ledger.AckedWrites() > 3 }, 20*time.Second, time.Millisecond)
	require.NoError(t, writers.Stop())
	assert.False(t, c.tap.lose.Load(), "an answer was lost")

	losses, err := workload.VerifyDocuments(c.ctx(), clients, corpus, nothing)
	require.NoError(t, err)
	assert.Empty(t, losses)
}

func TestAnUnansweredSetIsReported(t *testing.T) {
	c := newCluster(t)
	client := c.client()
	cas, err := client.Set(c.ctx(), "k", kv.Item{Value: []byte("1")})
	require.NoError(t, err)
	c.tap.lose.Store(true)
	_, err = client.Set(c.ctx(), "k", kv.Item{Value: []byte("2"), CAS: cas})
	var silence *kvclient.UnansweredError
	require.ErrorAs(t, err, &silence)
	found, err := client.Get(c.ctx(), "k")
	require.NoError(t, err)
	assert.Equal(t, "2", string(found.Value))
}

func TestWriterWithoutAnActiveFails(t *testing.T) {
	c := newCluster(t)
	clients := []*kvclient.Client{c.client()}
	corpus := corpusOf(1)
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, nothing))
	c.set(0, vbmap.VBucketOf(corpus.Content.Key(0), vbuckets), mcbp.VBucketDead)

	late := errors.New("the run is over")
	ctx, cancel := context.WithTimeoutCause(t.Context(), 50*time.Millisecond, late)
	defer cancel()
	writers := workload.StartWriters(ctx, clients, corpus, 1)
	<-ctx.Done()
	err := writers.Stop()
	require.ErrorIs(t, err, late)
	from, to, ok := corpus.Ledger.Unanswered(0)
	assert.True(t, ok)
	assert.Equal(t, []uint32{2, 2}, []uint32{from, to})
}

func TestVerifyReplicas(t *testing.T) {
	long.Only(t)
	c := newCluster(t)
	same, err := workload.VerifyReplicas(c.ctx(), c.members(), credentials, bucket, c.chains())
	require.NoError(t, err)
	assert.Empty(t, same, "empty copies are equal")

	clients := []*kvclient.Client{c.client()}
	corpus := corpusOf(1)
	require.NoError(t, workload.Load(c.ctx(), clients, corpus, nothing))
	vb := vbmap.VBucketOf(corpus.Content.Key(0), vbuckets)
	other := (vb + 1) % vbuckets
	c.set(1, other, mcbp.VBucketDead)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second) // includes the login
	defer cancel()
	mismatches, err := workload.VerifyReplicas(ctx, c.members(), credentials, bucket, c.chains())
	require.NoError(t, err)
	assert.ElementsMatch(t, []workload.Mismatch{
		{VB: vb, Active: "a", Replica: "b", Why: "high seqno 0, the active has 1"},
		{VB: other, Active: "a", Replica: "b", Why: "is dead, must be replica"},
	}, mismatches)
}
