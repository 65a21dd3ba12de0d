package rebalance

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

func TestABucketIsCreatedOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders"})
		require.ErrorIs(t, err, store.ErrConflict)
		assert.Equal(t, i.before, i.world.data())
	})
}

// A bucket whose creation failed on a node can be created again.
func TestABucketWhoseCreationFailedCanBeCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		i.open(3)
		defer i.close()
		for _, what := range []string{"create bucket", "warm-up"} {
			i.world.setGate(func(_ context.Context, op fakeOp) error {
				if op.What == what && op.Node == "n1" {
					return errInjected
				}
				return nil
			})
			err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1})
			require.ErrorIs(t, err, errInjected)
			var node *NodeError
			require.ErrorAs(t, err, &node)
			assert.Equal(t, "n1", node.Node)
		}
		i.world.setGate(nil)
		require.NoError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}))
		assert.Len(t, i.world.data(), 4)
	})
}

// A server of which nobody knows the address is one that does not answer: the janitor says so, and touches nothing that depends on it.
func TestAStoreThatNamesStrangersIsOpened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 3)
		i.close()
		_, revision, err := i.store.Get(t.Context(), catalog.ClusterKey)
		require.NoError(t, err)
		require.NoError(t, i.store.Delete(t.Context(), catalog.ClusterKey, revision), "who its servers are is forgotten")
		config, err := settings.Check(Config{Store: i.store, Nodes: []Node{fakeNodeNamed(0)}})
		require.NoError(t, err)
		buckets, err := store.NewBuckets(t.Context(), i.store)
		require.NoError(t, err)
		i.cluster, err = newCluster(config, buckets, i.world.network).start(t.Context())
		require.NoError(t, err)
		defer i.close()
		require.ErrorIs(t, i.janitor().Problem(), ErrUnknownNode)
		assert.Equal(t, i.before, i.world.data())
	})
}

func TestNodesAreAddedOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.cluster.AddNode(t.Context(), fakeNodeNamed(3)), "the same again")
		require.Error(t, i.cluster.AddNode(t.Context(), Node{Name: "n3", Addr: "127.0.0.1:1"}), "another of its name")
		require.Error(t, i.cluster.AddNode(t.Context(), Node{Name: "n4"}))
		require.ErrorContains(t, i.cluster.AddNode(t.Context(), Node{Name: "n 4", Addr: "127.0.0.1:1"}), "blanks")
		assert.Len(t, i.cluster.Nodes(), 4)
		_, err := i.cluster.Rebalance(t.Context(), Request{Keep: []string{"n9"}})
		require.ErrorIs(t, err, ErrUnknownNode)
	})
}

func TestARebalanceOfAnUnknownBucketIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		request := Request{Buckets: []string{"orders", "nothing"}}
		_, err := i.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, store.ErrNotFound)
		require.ErrorContains(t, err, `bucket "nothing": does not exist`)
		_, err = i.cluster.Plan(t.Context(), request)
		require.ErrorIs(t, err, store.ErrNotFound)
		assert.Nil(t, i.cluster.CurrentRun())
		reports, err := i.cluster.Reports(t.Context())
		require.NoError(t, err)
		assert.Empty(t, reports, "nothing has begun")
	})
}

// The tree shows every process that is supervised, by what it is for.
func TestTheTreeShowsWhatRuns(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		tree, err := i.cluster.Tree(t.Context())
		require.NoError(t, err)
		seen := map[string]bool{}
		var walk func(n supervisor.Node)
		walk = func(n supervisor.Node) {
			seen[n.ID] = true
			for _, child := range n.Children {
				walk(child)
			}
		}
		walk(tree)
		for _, id := range []string{"members", "control", "publisher", janitor.Name, orchestrator.Name, "orders on n0", "orders on n2", "replications", "agent"} {
			assert.True(t, seen[id], id)
		}
		assert.False(t, seen["orders on n3"], "it holds nothing")
	})
}

func TestAClosedClusterSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := newInterrupted(t, 3)
		i.close()
		i.close()
		_, err := i.cluster.Rebalance(t.Context(), request)
		require.ErrorIs(t, err, ErrClosed)
		_, err = i.cluster.Janitor(t.Context())
		require.ErrorIs(t, err, ErrClosed)
		_, err = i.cluster.State(t.Context())
		require.ErrorIs(t, err, ErrClosed)
		require.ErrorIs(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "more"}), ErrClosed)
		require.NotErrorIs(t, err, ErrRebalanceRunning)
	})
}

func TestAClosedClusterIsDoneWithoutAnError(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.cluster.Err())
		select {
		case <-i.cluster.Done():
			assert.Fail(t, "it is open")
		default:
		}
		i.close()
		<-i.cluster.Done()
		assert.NoError(t, i.cluster.Err())
		i.open(3)
	})
}

func TestAClusterWhoseRootWasKilledIsDone(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.cluster.root.Exit(actors.Killed)
		<-i.cluster.Done()
		assert.ErrorIs(t, i.cluster.Err(), actors.Killed)
	})
}

func TestAClusterWhoseSupervisorsGaveUpSaysWhy(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		for i.cluster.root.Alive() {
			i.cluster.system.Whereis(orchestrator.Name).Exit(actors.Killed)
			synctest.Wait()
		}
		var gaveUp *supervisor.GaveUpError
		require.ErrorAs(t, i.cluster.Err(), &gaveUp)
		assert.ErrorIs(t, gaveUp, actors.Killed)
	})
}

func TestNothingIsCreatedNorPlannedDuringAFailover(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		promoting, letGo := i.holdAt("state active")
		failed := make(chan *FailoverReport, 1)
		go func() { failed <- i.failOver(giveUp("n0")) }()
		<-promoting
		assert.ErrorIs(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "another", VBuckets: 4}), ErrFailoverRunning)
		_, err := i.cluster.Plan(t.Context(), Request{})
		assert.ErrorIs(t, err, ErrFailoverRunning)
		letGo()
		require.NoError(t, (<-failed).Err)
		i.requireServed("n0")
	})
}

// A bucket gets no map that names a node which was given up while the nodes were creating it.
func TestANodeIsFailedOverWhileABucketIsCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		i.open(3)
		defer i.close()
		orders := BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1}
		creating, letGo := i.holdAt("create bucket")
		created := make(chan error, 1)
		go func() { created <- i.cluster.CreateBucket(t.Context(), orders) }()
		<-creating
		report, err := i.cluster.Failover(t.Context(), giveUp("n0")) // it lives, so that it is no reason for the creation to fail
		require.NoError(t, err)
		require.NoError(t, report.Err)
		letGo()
		var gone *NotActiveError
		require.ErrorAs(t, <-created, &gone)
		assert.Equal(t, "n0", gone.Node)
		_, err = i.cluster.Map(t.Context(), "orders")
		require.ErrorIs(t, err, store.ErrNotFound)
		assert.False(t, i.world.nodes["n1"].exists, "a creation that failed takes back what it did")

		require.NoError(t, i.cluster.CreateBucket(t.Context(), orders), "it is created on the others")
		assert.ElementsMatch(t, []string{"n1", "n2"}, i.chains().Nodes())
		assert.Empty(t, i.world.wrong)
	})
}

// The nodes would keep a bucket that is refused only when it is stored.
func TestNamesAreCheckedBeforeAnythingIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		i.open(2)
		defer i.close()
		for _, name := range []string{"a/b", "web sessions", "caf\u00e9", "\x1b[2J", ".", "..", strings.Repeat("b", 101)} {
			err := i.cluster.CreateBucket(t.Context(), BucketConfig{Name: name})
			require.ErrorIs(t, err, ErrInvalidSetting)
			require.ErrorContains(t, err, fmt.Sprintf("bucket %q: the name", name))
			assert.False(t, i.world.nodes["n0"].exists, "no node is asked")
		}
		require.ErrorContains(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: strings.Repeat("\u00e4", 51)}), "may only contain", "it is not too long")
		require.EqualError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{}), "the bucket needs a name")
		require.EqualError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "a", Replicas: 4}), `bucket "a": 4 replicas, must be 0 to 3`)
		for name, why := range map[string]string{"n 1": "blanks", "n\u00a01": "blanks", "n\x1b[2J": "printable", "n\xff": "printable", "n\u202e1": "printable"} {
			require.ErrorContains(t, i.cluster.AddNode(t.Context(), Node{Name: name, Addr: "n9:1"}), why)
		}
		require.NoError(t, i.cluster.CreateBucket(t.Context(), BucketConfig{Name: "A-b_c.9%", VBuckets: 4}))
	})
}

// Engines have at most 65 535 vbuckets. A bucket with one more, which embedded nodes take, may be there already.
func TestNewBucketsHaveAtMost65535VBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &interrupted{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		i.open(2)
		defer i.close()
		large := BucketConfig{Name: "large", VBuckets: 65536}
		require.ErrorContains(t, i.cluster.CreateBucket(t.Context(), large), "65536 vbuckets, must be 1 to 65535")
		assert.False(t, i.world.nodes["n0"].exists, "no node is asked")

		buckets, err := store.NewBuckets(t.Context(), i.store)
		require.NoError(t, err)
		_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "large", VBuckets: 65536})
		require.NoError(t, err)
		require.ErrorIs(t, i.cluster.CreateBucket(t.Context(), large), store.ErrConflict, "a configuration that names it still does")
	})
}

// holdAt holds up every operation of a kind until letGo.
func (i *interrupted) holdAt(what string) (reached chan struct{}, letGo func()) {
	reached, reach := signal()
	let, letGo := signal()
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
	return reached, letGo
}
