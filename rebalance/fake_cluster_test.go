package rebalance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// interrupted is a manager on a [fakeWorld]. By default it has three nodes with a bucket, and [request] swaps one of them for a fourth.
type interrupted struct {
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

func newInterrupted(t *testing.T, vbuckets int) *interrupted {
	i := &interrupted{t: t, world: newFakeWorld(4), store: store.NewMemory()}
	i.openWith(3, BucketConfig{VBuckets: vbuckets, Replicas: 1})
	i.addNode()
	return i
}

// inFakeCluster runs a test on a balanced bucket over three fakes, with another node known.
func inFakeCluster(t *testing.T, test func(t *testing.T, i *interrupted)) {
	inFakes(t, 4, 3, BucketConfig{VBuckets: 8, Replicas: 1}, func(t *testing.T, i *interrupted) {
		synctest.Wait() // the nodes are told of each other, which a new one would join or miss
		i.addNode()
		synctest.Wait() // the agents may still be finding out whether their nodes are ready
		test(t, i)
	})
}

// inFakes runs a test on a bucket over the first of several fakes, which are the members.
func inFakes(t *testing.T, nodes, members int, bucket BucketConfig, test func(t *testing.T, i *interrupted)) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(nodes), store: store.NewMemory()}
		i.openWith(members, bucket)
		defer func() { i.close() }()
		test(t, i)
		assert.Empty(t, i.world.violations)
	})
}

// openWith manages the first nodes, with a bucket on them that has documents.
func (i *interrupted) openWith(nodes int, bucket BucketConfig) {
	i.open(nodes)
	bucket.Name = "orders"
	require.NoError(i.t, i.cluster.CreateBucket(i.t.Context(), bucket))
	i.world.write(100)
	i.before = i.world.data()
	require.Len(i.t, i.before, bucket.VBuckets)
}

// open manages the first nodes.
func (i *interrupted) open(nodes int) {
	config := Config{Store: i.store, JanitorInterval: 24 * time.Hour, Limits: i.limits}
	for n := range nodes {
		config.Nodes = append(config.Nodes, fakeNodeNamed(n))
	}
	config, err := settings.Check(config)
	require.NoError(i.t, err)
	buckets, err := store.NewBuckets(i.t.Context(), i.store)
	require.NoError(i.t, err)
	cluster := newCluster(config, buckets, i.world.network)
	cluster.control.Resumes = func() bool { return i.resumes }
	i.cluster, err = cluster.start(i.t.Context())
	require.NoError(i.t, err)
}

// reopen opens the cluster again on its store, with these nodes in the configuration.
func (i *interrupted) reopen(nodes ...Node) error {
	i.close()
	config, err := settings.Check(Config{Store: i.store, Nodes: nodes, JanitorInterval: 24 * time.Hour, Retry: i.retry})
	require.NoError(i.t, err)
	buckets, err := store.NewBuckets(i.t.Context(), i.store)
	require.NoError(i.t, err)
	cluster, err := newCluster(config, buckets, i.world.network).start(i.t.Context())
	if err == nil {
		i.cluster = cluster
		synctest.Wait() // for the replications to start again
	}
	return err
}

func (i *interrupted) members() []Member {
	members, err := i.cluster.Members(i.t.Context())
	require.NoError(i.t, err)
	return members
}

// hasRunningRecord reports whether the store has a rebalance that the next manager may resume.
func (i *interrupted) hasRunningRecord() bool {
	_, _, err := i.store.Get(i.t.Context(), "running")
	if !errors.Is(err, store.ErrNotFound) {
		require.NoError(i.t, err)
	}
	return err == nil
}

func (i *interrupted) addNode() {
	require.NoError(i.t, i.cluster.AddNode(i.t.Context(), fakeNodeNamed(3)))
}

func fakeNodeNamed(n int) Node {
	return Node{Name: fmt.Sprintf("n%d", n), Addr: fmt.Sprintf("127.0.0.1:%d", 5000+n)}
}

// request swaps node n0 for n3.
var request = Request{Keep: []string{"n1", "n2", "n3"}}

func (i *interrupted) start() *Run {
	run, err := i.cluster.Rebalance(i.t.Context(), request)
	require.NoError(i.t, err)
	return run
}

func (i *interrupted) close() {
	require.NoError(i.t, i.cluster.Close(context.Background()))
}

// requireRecovery checks that one run of the janitor repairs the cluster, and that another rebalance then completes without any loss.
func (i *interrupted) requireRecovery() {
	i.t.Helper()
	i.world.setGate(nil)
	janitor, err := i.cluster.Janitor(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, janitor.Problem())
	require.Equal(i.t, i.before, i.world.data(), "after the janitor")
	i.requireStreams()
	repaired, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	again, err := i.cluster.Janitor(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, again.Problem())
	require.Zero(i.t, again.Fixes(), "once is enough")
	settled, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	require.Equal(i.t, repaired, settled)
	report, err := i.start().Wait(i.t.Context())
	require.NoError(i.t, err)
	require.NoError(i.t, report.Err)
	require.Equal(i.t, i.before, i.world.data())
	require.Empty(i.t, i.world.violations)
	m, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	require.True(i.t, m.Balanced(request.Keep...))
	require.Empty(i.t, i.world.nodes["n0"].copies)
}

// requireStreams checks that every replica has its stream, and that there is no other.
func (i *interrupted) requireStreams() {
	i.t.Helper()
	m, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	wanted, live := map[string]map[uint16]string{}, map[string]map[uint16]string{}
	for node, r := range i.world.replications {
		wanted[node], live[node] = map[uint16]string{}, map[uint16]string{}
		r.mu.Lock()
		for vb, producer := range r.streams {
			live[node][vb] = producer
		}
		r.mu.Unlock()
	}
	for vb, chain := range m {
		for _, replica := range chain.Replicas() {
			wanted[replica][uint16(vb)] = chain.Active()
		}
	}
	require.Equal(i.t, wanted, live)
}

var errInjected = errors.New("injected")

// runJanitorEvery shortens the janitor's interval, which is otherwise too long to matter in a test.
func (i *interrupted) runJanitorEvery(interval time.Duration) {
	config := *i.cluster.config
	config.JanitorInterval = interval
	_, err := i.cluster.Reconfigure(i.t.Context(), config)
	require.NoError(i.t, err)
	synctest.Wait()
}

func (i *interrupted) chains() vbmap.Map {
	m, err := i.cluster.Map(i.t.Context(), "orders")
	require.NoError(i.t, err)
	return m
}

func (i *interrupted) janitor() JanitorReport {
	report, err := i.cluster.Janitor(i.t.Context())
	require.NoError(i.t, err)
	return report
}

// journal starts recording the operations that reach the gate. The result returns those recorded so far.
func (i *interrupted) journal() func() []fakeOp {
	var ops []fakeOp
	i.world.setGate(func(_ context.Context, op fakeOp) error {
		i.world.mu.Lock()
		defer i.world.mu.Unlock()
		ops = append(ops, op)
		return nil
	})
	return func() []fakeOp {
		synctest.Wait()
		i.world.mu.Lock()
		defer i.world.mu.Unlock()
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
func (i *interrupted) damage(node string, vb uint16, state mcbp.VBucketState) {
	i.world.mu.Lock()
	defer i.world.mu.Unlock()
	if state == mcbp.VBucketMissing {
		delete(i.world.nodes[node].copies, vb)
		return
	}
	i.world.nodes[node].copies[vb].state = state
}

// signal returns a channel, and a function that closes it on its first call.
func signal() (reached chan struct{}, reach func()) {
	reached = make(chan struct{})
	return reached, sync.OnceFunc(func() { close(reached) })
}

// requireServed checks that the actives are where the map says, that the map lists none of the given nodes, and that nothing is lost.
func (i *interrupted) requireServed(without ...string) {
	i.t.Helper()
	for vb, chain := range i.chains() {
		for _, node := range without {
			require.NotContains(i.t, chain, node)
		}
		require.Equal(i.t, mcbp.VBucketActive, i.world.nodes[chain.Active()].copies[uint16(vb)].state, "vb %d", vb)
	}
	require.Equal(i.t, i.before, i.world.data())
	require.Empty(i.t, i.world.violations)
}

// holdAt blocks every operation of one kind until release is called.
func (i *interrupted) holdAt(what string) (reached chan struct{}, release func()) {
	reached, reach := signal()
	let, release := signal()
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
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
func (i *interrupted) once(at func(op fakeOp) bool, f func(ctx context.Context, op fakeOp) error) {
	happened := false
	i.world.setGate(func(ctx context.Context, op fakeOp) error {
		i.world.mu.Lock()
		now := !happened && at(op)
		happened = happened || now
		i.world.mu.Unlock()
		if now {
			return f(ctx, op)
		}
		return nil
	})
}
