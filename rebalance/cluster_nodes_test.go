package rebalance

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

func activeMember(node Node) Member { return Member{Node: node, Membership: Active} }

// A manager that is started again on its store knows its nodes, those that were added later too.
func TestMembersAreLoadedFromStoreAfterRestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		all := []Member{
			activeMember(fakeNodeNamed(0)), activeMember(fakeNodeNamed(1)), activeMember(fakeNodeNamed(2)), activeMember(fakeNodeNamed(3)),
		}
		assert.Equal(t, all, fc.members())
		require.NoError(t, fc.reopen())
		assert.Equal(t, all, fc.members())
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
	})
}

// If both have a node, the configuration says how to reach it. Nodes that are only in the
// configuration are added.
func TestTheConfigurationOverridesTheStore(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		moved := Node{Name: "n1", Addr: "127.0.0.1:6001", Group: "east"}
		require.NoError(t, fc.reopen(fakeNodeNamed(4), moved))
		want := []Member{
			activeMember(fakeNodeNamed(0)), activeMember(moved), activeMember(fakeNodeNamed(2)),
			activeMember(fakeNodeNamed(3)), activeMember(fakeNodeNamed(4)),
		}
		assert.Equal(t, want, fc.members())
		endpoint, ok := fc.cluster.members.Endpoint("n1")
		require.True(t, ok)
		assert.Equal(t, moved.Addr, endpoint.Addr)
		require.NoError(t, fc.reopen())
		assert.Equal(t, want, fc.members(), "the store keeps what the configuration said")
	})
}

func TestAClusterWithoutNodesIsRefused(t *testing.T) {
	_, err := Open(t.Context(), Config{})
	require.ErrorIs(t, err, catalog.ErrNoNodes)
}

func TestOpenReportsWhyClusterDocumentIsUnreadable(t *testing.T) {
	for value, want := range map[string]string{
		`{`:            `store: "cluster" cannot be read: unexpected end of JSON input`,
		`{"schema":9}`: `store: "cluster" has schema version 9, this program supports 1`,
		`{"schema":1,"members":[{"name":"n7","addr":"nowhere"}]}`: `rebalance: store: "cluster" cannot be read: node n7: ` +
			`address nowhere: missing port in address`,
	} {
		memory := store.NewMemory()
		_, err := store.NewBuckets(t.Context(), memory)
		require.NoError(t, err)
		_, err = memory.CompareAndSet(t.Context(), record.Cluster.String(), []byte(value), 0)
		require.NoError(t, err)
		_, err = Open(t.Context(), Config{Store: memory, Nodes: []Node{fakeNodeNamed(0)}})
		require.EqualError(t, err, want)
		require.NoError(t, memory.Close())
	}
}

func TestConcurrentChangesOfTheClusterDocumentAreAllKept(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		calls := 0
		err := fc.cluster.members.Change(t.Context(), func(doc *catalog.ClusterDocument) error {
			if calls++; calls == 1 {
				require.NoError(t, fc.cluster.AddNode(t.Context(), fakeNodeNamed(4)))
			}
			doc.Members = append(doc.Members, activeMember(fakeNodeNamed(5)))
			return nil
		})
		require.NoError(t, err)
		assert.Equal(t, 2, calls)
		assert.Equal(t, []string{"n0", "n1", "n2", "n3", "n4", "n5"}, settings.NamesOf(fc.cluster.Nodes()))
		refused := errors.New("no")
		require.ErrorIs(t, fc.cluster.members.Change(t.Context(), func(*catalog.ClusterDocument) error { return refused }), refused)
	})
}

func TestANodeInUseCannotBeRemoved(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		var used *NodeInUseError
		require.ErrorAs(t, fc.cluster.RemoveNode(t.Context(), "n0"), &used)
		assert.Equal(t, &NodeInUseError{Node: "n0", Bucket: "orders"}, used)
		require.ErrorIs(t, fc.cluster.RemoveNode(t.Context(), "n9"), ErrUnknownNode)
		require.NoError(t, fc.cluster.RemoveNode(t.Context(), "n3"), "it holds nothing")
		assert.Equal(t, []string{"n0", "n1", "n2"}, settings.NamesOf(fc.cluster.Nodes()))

		require.NoError(t, fc.cluster.AddNode(t.Context(), fakeNodeNamed(3)))
		run := fc.start()
		require.ErrorIs(t, fc.cluster.RemoveNode(t.Context(), "n3"), ErrRebalanceRunning, "it is about to hold something")
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		require.NoError(t, fc.cluster.RemoveNode(t.Context(), "n0"), "it holds nothing any more")
		require.NoError(t, fc.reopen(fakeNodeNamed(1)))
		assert.Equal(t, []string{"n1", "n2", "n3"}, settings.NamesOf(fc.cluster.Nodes()))
	})
}

func TestANodeInAFastForwardMapIsInUse(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		target := fc.chains()
		target[0] = []string{"n3", "n1"}
		require.NoError(t, fc.cluster.buckets.SetTarget(t.Context(), "orders", target))
		var used *NodeInUseError
		require.ErrorAs(t, fc.cluster.RemoveNode(t.Context(), "n3"), &used)
	})
}

// The janitor may be waiting for a silent node, which must not delay a change of members. The
// caller of Janitor still gets a report.
func TestAChangeOfMembersInterruptsTheJanitor(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		silent := make(chan struct{})
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == "n1" {
				select {
				case <-silent:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
			return nil
		})
		damaged := fc.chains()[0].Active()
		fc.damage(damaged, 0, mcbp.VBucketDead)
		asked := make(chan JanitorReport, 1)
		go func() {
			report, err := fc.cluster.Janitor(t.Context())
			assert.NoError(t, err)
			asked <- report
		}()
		synctest.Wait()
		began := time.Now()
		require.NoError(t, fc.cluster.RemoveNode(t.Context(), "n3"))
		assert.Zero(t, time.Since(began))
		close(silent)
		require.NoError(t, (<-asked).Problem(), "the run after it")
		assert.Equal(t, fc.before, fc.world.data())
	})
}

// The process that takes a node out of a bucket may die after it has stopped the node's subtree,
// and before it has deleted the child spec.
func TestAWorkerThatWasOnlyHalfRemovedCanBeStartedAgain(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		env := fc.cluster
		require.NoError(t, supervisor.TerminateChild(t.Context(), env.system.Whereis("members"), "orders on n0"))
		require.Nil(t, env.router.Worker("orders", "n0"))
		require.NoError(t, env.nodes.Workers.Start(t.Context(), "orders", []string{"n0"}))
		require.NotNil(t, env.router.Worker("orders", "n0"))
		require.NoError(t, fc.janitor().Problem())
	})
}

func TestNodeCannotBeAddedTwice(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.AddNode(t.Context(), fakeNodeNamed(3)), "the same again")
		require.Error(t, fc.cluster.AddNode(t.Context(), Node{Name: "n3", Addr: "127.0.0.1:1"}), "another of its name")
		require.Error(t, fc.cluster.AddNode(t.Context(), Node{Name: "n4"}))
		require.ErrorContains(t, fc.cluster.AddNode(t.Context(), Node{Name: "n 4", Addr: "127.0.0.1:1"}), "blanks")
		assert.Len(t, fc.cluster.Nodes(), 4)
		_, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n9"}})
		require.ErrorIs(t, err, ErrUnknownNode)
	})
}

func TestAwaitNodeWaitsUntilTheNodeAnswersAndHasItsCopies(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		await := func(limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return fc.cluster.AwaitNode(ctx, "n1")
		}
		require.NoError(t, await(time.Second))
		require.ErrorIs(t, fc.cluster.AwaitNode(t.Context(), "n9"), ErrUnknownNode)

		fc.world.setDown("n1", true)
		err := await(10 * time.Second)
		var unready *NodeNotReadyError
		require.ErrorAs(t, err, &unready)
		require.ErrorIs(t, err, errDown)

		fc.world.setDown("n1", false)
		fc.world.restart("n1")
		synctest.Wait()
		began := time.Now()
		require.NoError(t, await(time.Minute), "the janitor brings its copies back")
		assert.Less(t, time.Since(began), 30*time.Second)

		fc.world.mu.Lock()
		for _, c := range fc.world.nodes["n1"].copies {
			c.state = 0
		}
		fc.world.mu.Unlock()
		require.ErrorContains(t, await(time.Second), `of its`)
		fc.janitor()
	})
}

func TestAnInvalidNodeNameIsRefusedBeforeTheEngineIsClaimed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		named := &fakeNode{copies: map[uint16]*fakeCopy{}}
		fc.world.mu.Lock()
		fc.world.nodes["n 4"] = named
		fc.world.mu.Unlock()
		require.ErrorContains(t, fc.cluster.AddNode(t.Context(), Node{Name: "n 4", Addr: "127.0.0.1:1"}), "blanks")
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		assert.Empty(t, named.list)
	})
}

func TestAwaitNodeReturnsWhenTheClusterIsClosed(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setDown("n1", true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		ended := make(chan error, 1)
		go func() { ended <- fc.cluster.AwaitNode(ctx, "n1") }()
		synctest.Wait()
		began := time.Now()
		fc.close()
		require.ErrorIs(t, <-ended, ErrClosed)
		assert.Less(t, time.Since(began), time.Minute)
	})
}

// A node that weighs three times as much gets three times as many copies: of a new bucket, and when
// it joins.
func TestNodesGetCopiesInProportionToWeight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(1)
		defer fc.close()
		heavy := fakeNodeNamed(1)
		heavy.Weight = 3
		require.NoError(t, fc.cluster.AddNode(t.Context(), heavy))
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 16, NoReplicas: true}))
		m, err := fc.cluster.Map(t.Context(), "orders")
		require.NoError(t, err)
		assert.Equal(t, map[string]int{"n0": 4, "n1": 12}, actives(m))

		plan, err := fc.cluster.Plan(t.Context(), Request{})
		require.NoError(t, err)
		assert.Empty(t, plan.Buckets[0].Moves)
		assert.Equal(t, []PlannedNode{{Name: "n0"}, {Name: "n1", Weight: 3}}, plan.Nodes)
		plan.Nodes[1].Weight = 2
		_, err = fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
		var changed *PlanChangedError
		require.ErrorAs(t, err, &changed)
		assert.Equal(t, `node "n1" has weight 3, had 2`, changed.What)
	})
}

func actives(m vbmap.Map) map[string]int {
	count := map[string]int{}
	for _, chain := range m {
		count[chain.Active()]++
	}
	return count
}

func TestAWeightOutOfRangeIsRefused(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for _, weight := range []int{-1, vbmap.MaxWeight + 1} {
			node := fakeNodeNamed(3)
			node.Weight = weight
			require.ErrorContains(t, fc.cluster.AddNode(t.Context(), node), "must be 0 to 1048576")
		}
	})
}
