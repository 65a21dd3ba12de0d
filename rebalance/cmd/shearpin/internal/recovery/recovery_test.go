package recovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/race"
)

const vbuckets = 12

// testCluster is a cluster in virtual time, with one document in each vbucket. n1 and
// n2 will be lost.
type testCluster struct {
	t         *testing.T
	dir       string
	net       *memnet.Network
	config    rebalance.Config
	stop      map[string]func()
	manager   *rebalance.Cluster
	buckets   []string
	survivors []string
	// old is the store that the recovery starts from.
	old store.Store
}

func newTestCluster(t *testing.T, nodes, replicas int) *testCluster {
	c := &testCluster{t: t, dir: t.TempDir(), net: memnet.New(1, 0), stop: map[string]func(){}, old: store.NewMemory()}
	c.config = rebalance.Config{
		Store: c.old, Dial: c.net.Dialer("manager"), Log: slog.New(slog.DiscardHandler), Management: rebalance.Management{Disabled: true},
	}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		c.config.Nodes = append(c.config.Nodes, rebalance.Node{Name: name, Addr: name + ":11210", Agent: name + ":11220"})
		c.start(name)
	}
	c.survivors = lists.Exclude(slices.Sorted(maps.Keys(c.stop)), "n1", "n2")
	c.open(c.config)
	c.create("orders", replicas)
	return c
}

func (c *testCluster) start(name string) {
	node, err := kvnode.Start(kvnode.Options{
		Name: name, Listener: c.net.Listen(name + ":11210"), Dir: filepath.Join(c.dir, name), DiskNoSync: true, BucketsOnDemand: true,
	})
	require.NoError(c.t, err)
	agent, err := rebalance.OpenAgent(c.t.Context(), rebalance.AgentConfig{
		Node: name, Engine: name + ":11210", Listener: c.net.Listen(name + ":11220"),
		Dial: c.net.Dialer(name), State: filepath.Join(c.dir, name+".state"), Log: c.config.Log,
	})
	require.NoError(c.t, err)
	c.stop[name] = func() { assert.NoError(c.t, errors.Join(agent.Close(context.Background()), node.Close())) }
	c.t.Cleanup(c.stop[name])
}

func (c *testCluster) open(config rebalance.Config) {
	manager, err := rebalance.Open(c.t.Context(), config)
	require.NoError(c.t, err)
	c.manager = manager
	c.t.Cleanup(func() { assert.NoError(c.t, manager.Close(context.Background())) })
	<-time.After(5 * time.Second)
}

func (c *testCluster) eachActive(bucket string, do func(engine *kv.Client, vb uint16)) {
	chains, err := c.manager.Map(c.t.Context(), bucket)
	require.NoError(c.t, err)
	for vb, chain := range chains {
		engine, err := kv.Connect(c.t.Context(), kv.Endpoint{
			Node: chain.Active(), Addr: chain.Active() + ":11210", Dial: c.config.Dial,
		}, bucket)
		require.NoError(c.t, err)
		do(engine, uint16(vb))
		require.NoError(c.t, engine.Close())
	}
}

func (c *testCluster) create(bucket string, replicas int) {
	require.NoError(c.t,
		c.manager.CreateBucket(c.t.Context(),
			rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets, AnyVBuckets: true, Replicas: replicas}))
	c.eachActive(bucket, func(engine *kv.Client, vb uint16) {
		_, err := engine.Set(c.t.Context(), vb, "key", []byte("value"), 0, 0, 0)
		require.NoError(c.t, err)
	})
	c.buckets = append(c.buckets, bucket)
	<-time.After(5 * time.Second)
}

func (c *testCluster) complete(run *rebalance.Run, err error) {
	require.NoError(c.t, err)
	report, err := run.Wait(c.t.Context())
	require.NoError(c.t, err)
	require.Equal(c.t, rebalance.Complete, report.Outcome, report.Cause)
}

func (c *testCluster) rebalance() {
	c.complete(c.manager.Rebalance(c.t.Context(), rebalance.Request{}))
}

// outdate makes the recovery use a backup from before n0 got more vbuckets.
func (c *testCluster) outdate() {
	var backup bytes.Buffer
	c.old = store.NewMemory()
	require.NoError(c.t, errors.Join(c.manager.Backup(c.t.Context(), &backup), store.Restore(c.t.Context(), &backup, c.old)))
	require.NoError(c.t, c.manager.EditNode(c.t.Context(), "n0", rebalance.NodeEdit{Weight: new(2)}))
	c.rebalance()
}

func (c *testCluster) lose() {
	require.NoError(c.t, c.manager.Close(c.t.Context()))
	c.stop["n1"]()
	c.stop["n2"]()
	c.config.Store = store.NewMemory()
}

// recover requires that exactly the forecast vbuckets lose their document, and that the status
// names them. It returns their number.
func (c *testCluster) recover(forecast map[string]Bucket) (count int) {
	require.NoError(c.t, Run(c.t.Context(), c.config, c.old, c.survivors))
	c.config.Nodes = nil
	c.open(c.config)
	c.complete(c.manager.Rebalance(c.t.Context(), rebalance.Request{AllowLoss: true}))
	status, err := c.manager.Status(c.t.Context())
	require.NoError(c.t, err)
	require.Len(c.t, status.Members, len(c.survivors))
	require.Len(c.t, status.Buckets, len(c.buckets))
	for _, b := range status.Buckets {
		c.eachActive(b.Name, func(engine *kv.Client, vb uint16) {
			emptied := forecast[b.Name].best[vb] == noCopy
			if _, err := engine.Get(c.t.Context(), vb, "key"); emptied {
				count++
				require.ErrorIs(c.t, err, mcbp.StatusKeyNotFound, "vb %d", vb)
			} else {
				require.NoError(c.t, err, "vb %d", vb)
			}
			losses := slices.DeleteFunc(slices.Clone(b.Losses), func(l rebalance.PossibleLoss) bool {
				return !slices.Contains(l.VBuckets, vb)
			})
			require.Len(c.t, losses, 1, "vb %d", vb)
			assert.Equal(c.t, emptied, losses[0].Emptied, "vb %d", vb)
		})
	}
	return count
}

func (c *testCluster) forecast() map[string]Bucket {
	forecast, err := Forecast(c.t.Context(), c.config, c.old, c.survivors)
	require.NoError(c.t, err)
	return forecast
}

func TestRecoveryLosesNoMoreDataThanForecast(t *testing.T) {
	long.Only(t)
	for name, story := range map[string]struct {
		nodes, replicas, emptied int
		before                   func(*testCluster)
		restarts                 bool
	}{
		"one replica":                {nodes: 3, replicas: 1, emptied: 4},
		"two replicas":               {nodes: 3, replicas: 2},
		"two survivors":              {nodes: 4, replicas: 1, emptied: 2},
		"the survivor has restarted": {nodes: 3, replicas: 1, emptied: 4, restarts: true},
		"no store":                   {nodes: 3, replicas: 1, emptied: 4, before: func(c *testCluster) { c.old = store.NewMemory() }},
		"a backup lacks a bucket":    {nodes: 3, replicas: 1, before: func(c *testCluster) { c.outdate(); c.create("carts", 2) }},
		"a backup, and a restart":    {nodes: 3, replicas: 1, before: (*testCluster).outdate, restarts: true},
		"the survivor was failed over": {nodes: 3, replicas: 1, emptied: 4, before: func(c *testCluster) {
			c.complete(c.manager.GracefulFailover(c.t.Context(), []string{"n0"}))
		}},
		"a rebalance was running": {nodes: 3, replicas: 2, before: func(c *testCluster) {
			require.NoError(c.t, c.manager.EditNode(c.t.Context(), "n0", rebalance.NodeEdit{Weight: new(4)}))
			run, err := c.manager.Rebalance(c.t.Context(), rebalance.Request{})
			require.NoError(c.t, err)
			for progress := range run.Progress() {
				if progress.MovesPlanned > 0 {
					break
				}
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t, story.nodes, story.replicas)
				if story.before != nil {
					story.before(c)
				}
				c.lose()
				forecast := c.forecast()
				if story.restarts {
					c.stop["n0"]()
					c.start("n0")
					assert.Contains(t, fmt.Sprint(c.forecast()["orders"].Lines()), "4 of 12 vbuckets have no copy left")
					assert.Contains(t, fmt.Sprint(c.forecast()["orders"].Lines()), "rely on the stored map")
				}
				assert.Equal(t, story.emptied, c.recover(forecast))
			})
		})
	}
}

// Since the backup, a manager with a fast clock has begun a generation, and so a term and epochs,
// that neither the backup nor our clock reaches.
func TestRecoverySucceedsIfSurvivorHasSeenLaterTerm(t *testing.T) {
	long.Only(t)
	for _, restarts := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCluster(t, 3, 1)
			c.outdate()
			require.NoError(t, c.manager.Close(t.Context()))
			buckets, err := store.NewBuckets(t.Context(), c.config.Store)
			require.NoError(t, err)
			_, err = buckets.Renew(t.Context(), uint64(time.Now().Add(24*time.Hour).Unix()))
			require.NoError(t, err)
			c.open(c.config)
			c.rebalance()
			c.lose()
			forecast := c.forecast()
			if restarts {
				c.stop["n0"]()
				c.start("n0")
			}
			assert.Zero(t, c.recover(forecast))
		})
	}
}

// The operator names other new machines before the first ones have joined, which begins another
// recovery.
func TestSecondRecoveryCanStartBeforeAnyRebalance(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 3, 1)
		c.lose()
		forecast := c.forecast()
		require.NoError(t, Run(t.Context(), c.config, c.old, c.survivors))
		c.old, c.config.Store = c.config.Store, store.NewMemory()
		assert.Equal(t, 4, c.recover(forecast))
		lost, err := ReadLost(t.Context(), c.config.Store)
		require.NoError(t, err)
		assert.Equal(t, []string{"n1", "n2"}, settings.NamesOf(lost.Nodes), "they are still watched")
	})
}

// failingStore is a store that accepts only a limited number of writes.
type failingStore struct {
	store.Store

	left atomic.Int64
}

func (s *failingStore) CompareAndSet(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	if s.left.Add(-1) < 0 {
		return 0, errors.New("interrupted")
	}
	return s.Store.CompareAndSet(ctx, key, value, revision)
}

func TestARecoveryIsInterruptedAtAnyPointAndRepeated(t *testing.T) {
	long.Only(t)
	race.Never(t)
	for writes, done := int64(0), false; !done; writes++ {
		synctest.Test(t, func(t *testing.T) {
			t.Log("writes:", writes)
			c := newTestCluster(t, 3, 1)
			c.lose()
			forecast, config, short := c.forecast(), c.config, &failingStore{Store: c.config.Store}
			short.left.Store(writes)
			config.Store = short
			err := Run(t.Context(), config, c.old, c.survivors)
			if done = short.left.Load() >= 0; done {
				require.NoError(t, err)
			}
			require.Equal(t, 4, c.recover(forecast))
		})
	}
}

func TestAnsweringIgnoresLostNodeWhoseAddressWasReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(1, 0)
		listener := network.Listen("10.0.0.2:11207")
		defer listener.Close()
		go func() {
			_, err := listener.Accept()
			assert.NoError(t, err)
		}()
		dialer := resolve.New(network.Dialer("manager"), func(context.Context, string) ([]string, error) {
			<-time.After(5 * time.Second) // the first name server is dead
			return []string{"10.0.0.2"}, nil
		})
		lost := []rebalance.Node{{Name: "n1", Addr: "db1:11207"}, {Name: "n2", Addr: "10.0.0.3:11207"}}
		assert.Equal(t, lost[:1], Answering(t.Context(), dialer, lost, nil))
		assert.Empty(t, Answering(t.Context(), dialer, lost, []rebalance.Node{{Name: "n3", Addr: lost[0].Addr}}))
		<-time.After(time.Minute) // for the lookup in the background
	})
}

func TestFormat1RecoveryRecordCanBeOpened(t *testing.T) {
	kept := store.NewMemory()
	_, err := kept.CompareAndSet(t.Context(),
		"lost-machines", []byte(`{"nodes":[{"name":"n1","addr":"db1:11207"}],"watch_until":"2027-01-27T11:00:00Z"}`), 0)
	require.NoError(t, err)
	lost, err := ReadLost(t.Context(), kept)
	require.NoError(t, err)
	assert.Equal(t, &Lost{[]rebalance.Node{{Name: "n1", Addr: "db1:11207"}}, time.Date(2027, 1, 27, 11, 0, 0, 0, time.UTC)}, lost)
}

// Lost machines are silent, so the survivor's agent fences it.
func TestFencedCopiesAreRecoveredAsActives(t *testing.T) {
	long.Only(t)
	for _, restarts := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCluster(t, 3, 1)
			require.NoError(t, c.manager.SetAutoFailover(t.Context(), rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn}))
			c.outdate()
			<-time.After(5 * time.Second)
			before := c.forecast()
			for _, lost := range []string{"n1", "n2"} {
				for _, port := range []string{":11210", ":11220"} {
					c.net.Stall("n0", lost+port, true)
					c.net.Stall(lost, "n0"+port, true)
				}
			}
			require.NoError(t, c.manager.Close(t.Context()))
			<-time.After(10 * time.Second)
			engine, err := kv.Connect(t.Context(), kv.Endpoint{Node: "n0", Addr: "n0:11210", Dial: c.config.Dial}, "orders")
			require.NoError(t, err)
			copies, err := engine.VBucketStates(t.Context())
			require.NoError(t, errors.Join(err, engine.Close()))
			for vb, found := range copies {
				require.NotEqual(t, mcbp.VBucketActive, found.State, "vb %d", vb)
			}

			c.lose()
			forecast := c.forecast()
			assert.Equal(t, before, forecast)
			if restarts {
				c.stop["n0"]()
				c.start("n0")
			}
			c.recover(forecast)
		})
	}
}
