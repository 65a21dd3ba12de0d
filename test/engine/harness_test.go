package engine

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/needs"
)

var (
	program   = flag.String("engine", "", "the daemon of a real engine (memcached), of which the tests start nodes")
	endpoints = flag.String("endpoints", "", "a running node, HOST:PORT, instead of one of our own")
	user      = flag.String("user", "", "the account on -endpoints; its password is in SHEARPIN_PASSWORD")
)

// testTimeout is the timeout for things that a working node does in milliseconds.
const testTimeout = 60 * time.Second

// node is an engine under test.
type node struct {
	name     string
	endpoint kv.Endpoint
	// system is the address of a system port. Only real engines that we started have one.
	system string
	// dir has a folder for each bucket of such an engine.
	dir string
	// kill ends the node without warning, and stop cleanly; start starts it again on its files.
	// They are nil for nodes that we did not start.
	kill, stop, start func() error
	// holdWarmup keeps the next warm-up of a bucket that was stopped cleanly from loading any
	// vbucket, until release is called.
	holdWarmup func(t *testing.T, bucket string) (release func())
	// stallDisk keeps a bucket's changes from its disk until the node has been killed.
	stallDisk func(b *bucket)
	// lacking returns an account that lacks one privilege, on a node that has the bucket. It is nil
	// for nodes that we did not start.
	lacking func(t *testing.T, privilege, bucket string) kv.Endpoint
	close   func()
}

// shared is the node under test, for all tests. Each test has its own buckets.
var shared struct {
	sync.Mutex
	dir  string
	node *node
}

func TestMain(m *testing.M) {
	flag.Parse()
	status := m.Run()
	if shared.node != nil {
		shared.node.close()
	}
	if shared.dir != "" {
		if err := os.RemoveAll(shared.dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	os.Exit(status)
}

// theNode returns the node under test, and starts it if necessary.
func theNode(t *testing.T) *node {
	shared.Lock()
	defer shared.Unlock()
	if shared.node == nil {
		dir, err := os.MkdirTemp("", "engine") //nolint:usetesting // the node outlives the test that starts it
		require.NoError(t, err)
		shared.dir = dir
		shared.node, err = startNode(dir, "n0")
		require.NoError(t, err)
	}
	return shared.node
}

// realEngine returns the node if it is a real engine. Otherwise it skips the test, because the
// embedded node lacks what the rule is about.
func realEngine(t *testing.T, lacking string) *node {
	t.Helper()
	needs.That(t, *program != "" || *endpoints != "", "-engine or -endpoints: the embedded node has no "+lacking)
	return theNode(t)
}

// mustBeOurs skips the rest of the test unless the tests have started the node themselves.
func (n *node) mustBeOurs(t *testing.T) {
	t.Helper()
	needs.That(t, n.kill != nil, "a node that the tests have started, not -endpoints")
}

// is76 reports whether the node is an engine 7.6, the oldest that Shearpin runs.
func (n *node) is76(t *testing.T) bool {
	admin := connect(t, n.endpoint, "")
	defer func() { _ = admin.Close() }()
	answer, err := admin.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpVersion})
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	return strings.HasPrefix(string(answer.Value()), "7.6.")
}

func startNode(dir, name string) (*node, error) {
	switch {
	case *endpoints != "":
		login := kv.Credentials{User: *user, Password: os.Getenv("SHEARPIN_PASSWORD")}
		return &node{name: name, endpoint: kv.Endpoint{Node: name, Addr: *endpoints, Credentials: login}, close: func() {}}, nil
	case *program != "":
		return startDaemon(dir, name, nil)
	}
	return startEmbedded(kvnode.Options{Name: name, Dir: dir + "/" + name})
}

func startEmbedded(options kvnode.Options) (*node, error) {
	name := options.Name
	options.BucketsOnDemand, options.DiskNoSync, options.AbortsWrongWrites = true, true, true
	n, err := kvnode.Start(options)
	if err != nil {
		return nil, err
	}
	return &node{
		name: name, endpoint: kv.Endpoint{Node: name, Addr: n.Addr()},
		kill: func() error { n.Kill(); n.SetDiskRate(0); return nil },
		stop: n.Stop, start: n.Restart,
		stallDisk: func(*bucket) { n.SetDiskRate(1) },
		holdWarmup: func(*testing.T, string) func() {
			n.SetDiskRate(1)
			return func() { n.SetDiskRate(0) }
		},
		close: func() { _ = n.Close() }, // it is deleted with its folder
		lacking: func(t *testing.T, privilege, bucket string) kv.Endpoint {
			weak, err := kvnode.Start(kvnode.Options{Name: name, WithoutPrivileges: []string{privilege}})
			require.NoError(t, err)
			t.Cleanup(func() { _ = weak.Close() })
			require.NoError(t, weak.CreateBucket(bucket, 16))
			return kv.Endpoint{Node: name, Addr: weak.Addr()}
		},
	}, nil
}

// bucket is a bucket on one node, with a connection that has selected it.
type bucket struct {
	*kv.Client
	t      *testing.T
	node   *node
	name   string
	config string
}

var buckets atomic.Int64

// createBucket creates a bucket of 16 vbuckets for this test, which does not admit clients yet.
func createBucket(t *testing.T) *bucket { return createOn(t, theNode(t)) }

// createServing creates a bucket that serves clients, with vbucket 3.
func createServing(t *testing.T) *bucket {
	b := createBucket(t)
	b.serve()
	return b
}

// createOn is createBucket on a node. Without one it returns nil.
func createOn(t *testing.T, n *node) *bucket {
	name := newName()
	return createConfigured(t, n, name, bucketConfig(name, 16, "persistent"))
}

// serve makes vbucket 3 active, and admits clients.
func (b *bucket) serve() {
	b.become(3, mcbp.VBucketActive)
	b.admit()
}

// newName returns a bucket name that has never been used.
func newName() string { return fmt.Sprintf("rule-%d-%d", os.Getpid(), buckets.Add(1)) }

func bucketConfig(name string, vbuckets int, kind string) string {
	return fmt.Sprintf("max_size=%d;backend=couchdb;couch_bucket=%s;max_vbuckets=%d;dbname=%s;data_traffic_enabled=false;bucket_type=%s",
		256<<20, name, vbuckets, name, kind)
}

func createConfigured(t *testing.T, n *node, name, config string) *bucket {
	b := &bucket{t: t, node: n, name: name, config: config}
	b.create()
	t.Cleanup(func() {
		_ = b.Close()
		removeBucket(t, n, name)
	})
	return b
}

// removeBucket deletes a bucket at the end of a test, if it still exists.
func removeBucket(t *testing.T, n *node, name string) {
	ctx := context.WithoutCancel(t.Context())
	admin, err := kv.Connect(ctx, n.endpoint, "")
	require.NoError(t, err)
	defer func() { _ = admin.Close() }()
	_, err = admin.Do(ctx, deletion(name))
	require.NoError(t, err)
}

// deletion is the request to delete a bucket without waiting for unpersisted writes.
func deletion(name string) *mcbp.Packet {
	return &mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(name), Value: []byte(`{"force":true}`)}
}

// create creates the bucket on its node and connects to it.
func (b *bucket) create() {
	b.beginWarmup()
	b.awaitWarmup()
}

func (b *bucket) beginWarmup() {
	admin := connect(b.t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	eventually(b.t, "the bucket is created", func() bool {
		err := admin.CreateBucket(b.t.Context(), b.name, b.config)
		if !errors.Is(err, mcbp.StatusTemporaryFailure) {
			require.NoError(b.t, err)
		}
		return err == nil
	})
	b.Client = connect(b.t, b.node.endpoint, b.name)
}

func (b *bucket) awaitWarmup() {
	eventually(b.t, "the bucket is warm", func() bool {
		warmup, err := b.Warmup(b.t.Context())
		require.NoError(b.t, err)
		return warmup.Complete
	})
}

// admit enables client traffic.
func (b *bucket) admit() {
	eventually(b.t, "clients are let in", func() bool {
		err := b.EnableTraffic(b.t.Context())
		if !errors.Is(err, mcbp.StatusTemporaryFailure) {
			require.NoError(b.t, err)
		}
		return err == nil
	})
}

// become sets the state of a vbucket; an active one gets a topology with only its own node.
func (b *bucket) become(vb uint16, state mcbp.VBucketState) {
	var topology [][]string
	if state == mcbp.VBucketActive {
		topology = [][]string{{b.node.name}}
	}
	require.NoError(b.t, b.SetVBucket(b.t.Context(), vb, state, topology))
}

// fill writes documents k1, k2, … into a vbucket and waits until they are on disk.
func (b *bucket) fill(vb uint16, documents int) {
	for i := range documents {
		_, err := b.Set(b.t.Context(), vb, fmt.Sprintf("k%d", i+1), []byte("1"), 0, 0, 0)
		require.NoError(b.t, err)
	}
	info, err := b.VBucketSeqno(b.t.Context(), vb)
	require.NoError(b.t, err)
	require.NoError(b.t, b.SeqnoPersistence(b.t.Context(), vb, info.High))
}

// restart kills the node and starts it again. Afterwards its buckets have to be created again.
func (b *bucket) restart() {
	_ = b.Close()
	require.NoError(b.t, b.node.kill())
	require.NoError(b.t, b.node.start())
}

func (b *bucket) stat(group, key string) (value string) {
	require.NoError(b.t, b.Stats(b.t.Context(), group, func(k, v string) {
		if k == key {
			value = v
		}
	}))
	return value
}

// connect retries until the node, or the bucket, is up.
func connect(t *testing.T, ep kv.Endpoint, bucket string) (client *kv.Client) {
	eventually(t, "the node answers", func() bool {
		var err error
		client, err = kv.Connect(t.Context(), ep, bucket)
		if !kv.MayReturn(err) {
			require.NoError(t, err)
		}
		return err == nil
	})
	return client
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	limit := time.NewTimer(testTimeout)
	defer limit.Stop()
	pause := time.NewTicker(10 * time.Millisecond)
	defer pause.Stop()
	for !ok() {
		select {
		case <-pause.C:
		case <-limit.C:
			require.FailNow(t, "not within "+testTimeout.String(), what)
		}
	}
}
