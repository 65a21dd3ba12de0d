package backup_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
)

// world is a cluster of three embedded nodes in virtual time, with the buckets orders and copy. The
// tests in test/interop have processes, an SDK and real engines.
type world struct {
	*testing.T
	network *memnet.Network
	cluster *rebalance.Cluster
	store   store.Store
	nodes   map[string]*kvnode.Node
	clients map[string]*kvclient.Client
	faults  *fault.Script
	folder  string
	rng     *rand.Rand
	// model has the documents of orders, and "" for the keys that were deleted.
	model map[string]string
	// bypasses makes restores do without a manager: see [withAndWithoutManager].
	bypasses bool
}

func inWorld(t *testing.T, test func(w *world)) {
	t.Helper()
	t.Parallel()
	inWorldOf(t, kvnode.Version80, test)
}

func inWorldOf(t *testing.T, version kvnode.Version, test func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // a closed connection may still have data in transit
		w := &world{
			T: t, network: memnet.New(seeds.First(), time.Millisecond),
			nodes: map[string]*kvnode.Node{}, clients: map[string]*kvclient.Client{},
			folder: filepath.Join(t.TempDir(), "backups", "orders"), rng: seeds.Rand(), model: map[string]string{},
			faults: fault.NewScript(1), store: store.NewMemory(),
		}
		config := rebalance.Config{
			Store: w.store, Dial: w.network.Dialer("manager"), Management: rebalance.Management{Listener: w.network.Listen(managerAddr)},
		}
		for _, name := range []string{"n0", "n1", "n2"} {
			node, err := kvnode.Start(kvnode.Options{
				Name: name, Version: version, Listener: w.network.Listen(addrOf(name)), Faults: w.faults,
			})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, node.Close()) })
			w.nodes[name], config.Nodes = node, append(config.Nodes, rebalance.Node{Name: name, Addr: addrOf(name)})
		}
		var err error
		w.cluster, err = rebalance.Open(t.Context(), config)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, w.cluster.Close(context.Background())) })
		w.createBucket("orders", 6)
		w.createBucket("copy", 4)
		test(w)
	})
}

const managerAddr = "127.0.0.1:8091"

func addrOf(node string) string { return node + ":11210" }

func (w *world) createBucket(name string, vbuckets int) {
	require.NoError(w, w.cluster.CreateBucket(w.Context(),
		rebalance.BucketConfig{Name: name, VBuckets: vbuckets, AnyVBuckets: true, Replicas: 1}))
	w.clients[name] = kvclient.New(kvclient.Options{Bucket: name, Seeds: []string{addrOf("n0")}, Dial: w.network.Dialer("client")})
	w.Cleanup(w.clients[name].Close)
}

func (w *world) access(bucket string) backup.Access {
	return backup.Access{
		Nodes: &route.Options{Bucket: bucket, Seeds: []string{addrOf("n0")}, Dial: w.network.Dialer("backup")}, Timeout: time.Minute,
	}
}

func keyOf(i int) string { return fmt.Sprint("k", i) }

// put writes the keys from and up to, but not including, to. The values are about size bytes long.
func (w *world) put(from, to, size int) {
	for i := from; i < to; i++ {
		value := bytes.Repeat(fmt.Appendf(nil, "%08x", w.rng.Uint32()), size/8)
		_, err := w.clients["orders"].Set(w.Context(), keyOf(i), kv.Item{Value: value})
		require.NoError(w, err)
		w.model[keyOf(i)] = string(value)
	}
}

func (w *world) remove(from, to int) {
	for i := from; i < to; i++ {
		require.NoError(w, w.clients["orders"].Delete(w.Context(), keyOf(i), 0))
		w.model[keyOf(i)] = ""
	}
}

// contents reads all keys of the model from a bucket.
func (w *world) contents(bucket string) map[string]string {
	all := map[string]string{}
	for key := range w.model {
		item, err := w.clients[bucket].Get(w.Context(), key)
		if all[key] = string(item.Value); err != nil {
			require.ErrorContains(w, err, "not found")
		}
	}
	return all
}

func (w *world) create(when backup.Schedule) backup.Created {
	w.Helper()
	made, err := backup.Create(w.Context(), w.access("orders"), w.folder, when, nil)
	require.NoError(w, err)
	return made
}

func (w *world) restore(from backup.Source, bucket string, policy backup.Policy) backup.Restored {
	w.Helper()
	from.Folder, policy.BypassManager = w.folder, policy.BypassManager || w.bypasses
	done, err := backup.Restore(w.Context(), from, w.access(bucket), policy, nil)
	require.NoError(w, err)
	return done
}

// requireRestorable requires that the newest backup has exactly the model.
func (w *world) requireRestorable() {
	w.Helper()
	_, err := w.cluster.FlushBucket(w.Context(), "copy", rebalance.DiscardDocuments())
	require.NoError(w, err)
	w.restore(backup.Source{}, "copy", backup.Policy{})
	for key, value := range w.contents("copy") {
		require.True(w, w.model[key] == value, "%s is %.8q instead of %.8q", key, value, w.model[key]) //nolint:testifylint // values are long
	}
}

func (w *world) states() (states []string) {
	all, err := backup.Check(w.Context(), w.folder, nil)
	require.NoError(w, err)
	for _, s := range all {
		states = append(states, fmt.Sprint(s.Number, " ", s.State))
	}
	return states
}

func (w *world) failOver(node string) {
	_, err := w.cluster.Failover(w.Context(), rebalance.FailoverRequest{Nodes: []string{node}})
	require.NoError(w, err)
}

func (w *world) rebalance(keep ...string) {
	run, err := w.cluster.Rebalance(w.Context(), rebalance.Request{Keep: keep})
	require.NoError(w, err)
	report, err := run.Wait(w.Context())
	require.NoError(w, err)
	require.Equal(w, rebalance.Complete, report.Outcome, "%v", report.Err)
}

// background runs work until the returned function has waited for it.
func background(work func() error) (wait func() error) {
	result := make(chan error, 1)
	go func() { result <- work() }()
	return func() error { return <-result }
}

func show(t *testing.T, from backup.Source) (all []backup.Document) {
	t.Helper()
	var out bytes.Buffer
	require.NoError(t, backup.Show(t.Context(), from, &out))
	for line := range bytes.Lines(out.Bytes()) {
		var d backup.Document
		require.NoError(t, json.Unmarshal(line, &d))
		all = append(all, d)
	}
	return all
}

// onStep is progress that calls a function for each step of one task.
type onStep func(done int)

func (f onStep) Set(done int) { f(done) }
func (onStep) End()           {}

func (f onStep) of(task string) backup.Progress {
	return func(text string, _ int) backup.Task {
		if text == task {
			return f
		}
		return onStep(func(int) {})
	}
}
