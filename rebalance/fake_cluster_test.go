package rebalance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// fakeCluster is a manager on a [fakeWorld]. By default it has three nodes with a bucket, and
// [request] swaps one of them for a fourth.
type fakeCluster struct {
	t       *testing.T
	world   *fakeWorld
	store   store.Store
	cluster *Cluster
	before  map[uint16]uint64
	// retry configures the managers that reopen starts.
	retry  RetryConfig
	limits Limits
	// resumes makes the next manager resume a rebalance, as if all nodes had agents of their own.
	resumes bool
}

func newFakeCluster(t *testing.T, vbuckets int) *fakeCluster {
	fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}
	fc.openWith(3, BucketConfig{VBuckets: vbuckets, Replicas: 1})
	fc.addNode()
	return fc
}

// inFakeCluster runs a test on a balanced bucket over three fakes, with another node known.
func inFakeCluster(t *testing.T, test func(t *testing.T, fc *fakeCluster)) {
	inFakes(t, 4, 3, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, fc *fakeCluster) {
		synctest.Wait() // the nodes are notified of each other, which a new one would join or miss
		fc.addNode()
		synctest.Wait() // the agents may still be finding out whether their nodes are ready
		test(t, fc)
	})
}

// inFakes runs a test on a bucket over the first of several fakes, which are the members.
func inFakes(t *testing.T, nodes, members int, bucket BucketConfig, test func(t *testing.T, fc *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(nodes), store: store.NewMemory()}
		fc.openWith(members, bucket)
		defer func() { fc.close() }()
		test(t, fc)
		assert.Empty(t, fc.world.violations)
	})
}

// openWith manages the first nodes, with a bucket on them that has documents.
func (fc *fakeCluster) openWith(nodes int, bucket BucketConfig) {
	fc.open(nodes)
	bucket.Name, bucket.AnyVBuckets, bucket.NoReplicas = "orders", true, bucket.Replicas == 0
	require.NoError(fc.t, fc.cluster.CreateBucket(fc.t.Context(), bucket))
	fc.world.write(100)
	fc.before = fc.world.data()
	require.Len(fc.t, fc.before, bucket.VBuckets)
}

// open manages the first nodes.
func (fc *fakeCluster) open(nodes int) {
	config := Config{Store: catalog.Settling(fc.store, nil), JanitorInterval: 24 * time.Hour, Limits: fc.limits}
	for n := range nodes {
		config.Nodes = append(config.Nodes, fakeNodeNamed(n))
	}
	config, err := settings.Check(config)
	require.NoError(fc.t, err)
	buckets, err := store.NewBuckets(fc.t.Context(), config.Store)
	require.NoError(fc.t, err)
	cluster := newCluster(config, derived{}, buckets, fc.world.network)
	cluster.control.Resumes = func() bool { return fc.resumes }
	fc.cluster, err = cluster.start(fc.t.Context())
	require.NoError(fc.t, err)
}

// reopen opens the cluster again on its store, with these nodes in the configuration.
func (fc *fakeCluster) reopen(nodes ...Node) error {
	fc.close()
	config, err := settings.Check(Config{
		Store: catalog.Settling(fc.store, nil), Nodes: nodes, JanitorInterval: 24 * time.Hour, Retry: fc.retry,
	})
	require.NoError(fc.t, err)
	buckets, err := store.NewBuckets(fc.t.Context(), config.Store)
	require.NoError(fc.t, err)
	cluster, err := newCluster(config, derived{}, buckets, fc.world.network).start(fc.t.Context())
	if err == nil {
		fc.cluster = cluster
		synctest.Wait() // for the replications to start again
	}
	return err
}

func (fc *fakeCluster) members() []Member {
	members, err := fc.cluster.Members(fc.t.Context())
	require.NoError(fc.t, err)
	return members
}

// hasRunningRecord reports whether the store has a rebalance that the next manager may resume.
func (fc *fakeCluster) hasRunningRecord() bool {
	_, _, err := fc.store.Get(fc.t.Context(), "running")
	if !errors.Is(err, store.ErrNotFound) {
		require.NoError(fc.t, err)
	}
	return err == nil
}

func (fc *fakeCluster) addNode() {
	require.NoError(fc.t, fc.cluster.AddNode(fc.t.Context(), fakeNodeNamed(3)))
}

func fakeNodeNamed(n int) Node {
	return Node{Name: fmt.Sprintf("n%d", n), Addr: fmt.Sprintf("127.0.0.1:%d", 5000+n)}
}

// request swaps node n0 for n3.
var request = Request{Keep: []string{"n1", "n2", "n3"}}

func (fc *fakeCluster) start() *Run {
	run, err := fc.cluster.Rebalance(fc.t.Context(), request)
	require.NoError(fc.t, err)
	return run
}

// close ends the manager at once, even in the middle of a takeover, as a crash would.
func (fc *fakeCluster) close() {
	require.NoError(fc.t, fc.cluster.closeAfter(context.Background(), func(context.Context) error { return nil }))
}

// requireRecovery checks that one run of the janitor repairs the cluster, and that another
// rebalance then completes without any loss.
func (fc *fakeCluster) requireRecovery() {
	fc.t.Helper()
	fc.world.setGate(nil)
	janitor, err := fc.cluster.Janitor(fc.t.Context())
	require.NoError(fc.t, err)
	require.NoError(fc.t, janitor.Problem())
	require.Equal(fc.t, fc.before, fc.world.data(), "after the janitor")
	fc.requireStreams()
	repaired, err := fc.cluster.Map(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	again, err := fc.cluster.Janitor(fc.t.Context())
	require.NoError(fc.t, err)
	require.NoError(fc.t, again.Problem())
	require.Zero(fc.t, again.Fixes(), "once is enough")
	settled, err := fc.cluster.Map(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	require.Equal(fc.t, repaired, settled)
	report, err := fc.start().Wait(fc.t.Context())
	require.NoError(fc.t, err)
	require.NoError(fc.t, report.Err)
	require.Equal(fc.t, fc.before, fc.world.data())
	require.Empty(fc.t, fc.world.violations)
	m, err := fc.cluster.Map(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	require.True(fc.t, m.Balanced(request.Keep...))
	require.Empty(fc.t, fc.world.nodes["n0"].copies)
}

// requireStreams checks that every replica has its stream, and that there is no other.
func (fc *fakeCluster) requireStreams() {
	fc.t.Helper()
	m, err := fc.cluster.Map(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	wanted, live := map[string]map[uint16]string{}, map[string]map[uint16]string{}
	for node, r := range fc.world.replications {
		wanted[node], live[node] = map[uint16]string{}, map[uint16]string{}
		r.mu.Lock()
		maps.Copy(live[node], r.streams)
		r.mu.Unlock()
	}
	for vb, chain := range m {
		for _, replica := range chain.Replicas() {
			wanted[replica][uint16(vb)] = chain.Active()
		}
	}
	require.Equal(fc.t, wanted, live)
}

var errInjected = errors.New("injected")

// runJanitorEvery shortens the janitor's interval, which is otherwise too long to matter in a test.
func (fc *fakeCluster) runJanitorEvery(interval time.Duration) {
	config := *fc.cluster.config
	config.JanitorInterval = interval
	_, err := fc.cluster.Reconfigure(fc.t.Context(), config)
	require.NoError(fc.t, err)
	synctest.Wait()
}

func (fc *fakeCluster) chains() vbmap.Map {
	m, err := fc.cluster.Map(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	return m
}

func (fc *fakeCluster) janitor() JanitorReport {
	report, err := fc.cluster.Janitor(fc.t.Context())
	require.NoError(fc.t, err)
	return report
}

// journal starts recording the operations that reach the gate. The result returns those
// recorded so far.
func (fc *fakeCluster) journal() func() []fakeOp {
	var ops []fakeOp
	fc.world.setGate(func(_ context.Context, op fakeOp) error {
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		ops = append(ops, op)
		return nil
	})
	return func() []fakeOp {
		synctest.Wait()
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		return slices.Clone(ops)
	}
}

func countByKind(ops []fakeOp) map[string]int {
	counts := map[string]int{}
	for _, op := range ops {
		counts[op.What]++
	}
	return counts
}

// damage changes or deletes a copy without the manager's knowledge.
func (fc *fakeCluster) damage(node string, vb uint16, state mcbp.VBucketState) {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	if state == mcbp.VBucketMissing {
		delete(fc.world.nodes[node].copies, vb)
		return
	}
	fc.world.nodes[node].copies[vb].state = state
}

// signal returns a channel, and a function that closes it on its first call.
func signal() (reached chan struct{}, reach func()) {
	reached = make(chan struct{})
	return reached, sync.OnceFunc(func() { close(reached) })
}

// requireServed checks that the actives are where the map says, that the map lists none of the
// given nodes, and that nothing is lost.
func (fc *fakeCluster) requireServed(without ...string) {
	fc.t.Helper()
	for vb, chain := range fc.chains() {
		for _, node := range without {
			require.NotContains(fc.t, chain, node)
		}
		require.Equal(fc.t, mcbp.VBucketActive, fc.world.nodes[chain.Active()].copies[uint16(vb)].state, "vb %d", vb)
	}
	require.Equal(fc.t, fc.before, fc.world.data())
	require.Empty(fc.t, fc.world.violations)
}

// holdAt blocks every operation of one kind until release is called.
func (fc *fakeCluster) holdAt(what string) (reached chan struct{}, release func()) {
	reached, reach := signal()
	let, release := signal()
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.What != what {
			return nil
		}
		reach()
		select {
		case <-let:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	return reached, release
}

// once calls f at the first operation for which at returns true.
func (fc *fakeCluster) once(at func(op fakeOp) bool, f func(ctx context.Context, op fakeOp) error) {
	happened := false
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		fc.world.mu.Lock()
		now := !happened && at(op)
		happened = happened || now
		fc.world.mu.Unlock()
		if now {
			return f(ctx, op)
		}
		return nil
	})
}
