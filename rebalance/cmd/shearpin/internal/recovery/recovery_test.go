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
)

const vbuckets = 12

// site is a cluster in virtual time, with one document in each vbucket. n1 and n2 will be lost.
type site struct {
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

func newSite(t *testing.T, nodes, replicas int) *site {
	s := &site{t: t, dir: t.TempDir(), net: memnet.New(1, 0), stop: map[string]func(){}, old: store.NewMemory()}
	s.config = rebalance.Config{Store: s.old, Dial: s.net.Dialer("manager"), Log: slog.New(slog.DiscardHandler), Management: rebalance.Management{Disabled: true}}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		s.config.Nodes = append(s.config.Nodes, rebalance.Node{Name: name, Addr: name + ":11210", Agent: name + ":11220"})
		s.start(name)
	}
	s.survivors = lists.Exclude(slices.Sorted(maps.Keys(s.stop)), "n1", "n2")
	s.open(s.config)
	s.create("orders", replicas)
	return s
}

func (s *site) start(name string) {
	node, err := kvnode.Start(kvnode.Options{Name: name, Listener: s.net.Listen(name + ":11210"), Dir: filepath.Join(s.dir, name), DiskNoSync: true, BucketsOnDemand: true})
	require.NoError(s.t, err)
	agent, err := rebalance.OpenAgent(s.t.Context(), rebalance.AgentConfig{
		Node: name, Engine: name + ":11210", Listener: s.net.Listen(name + ":11220"), Dial: s.net.Dialer(name), State: filepath.Join(s.dir, name+".state"), Log: s.config.Log,
	})
	require.NoError(s.t, err)
	s.stop[name] = func() { assert.NoError(s.t, errors.Join(agent.Close(context.Background()), node.Close())) }
	s.t.Cleanup(s.stop[name])
}

func (s *site) open(config rebalance.Config) {
	manager, err := rebalance.Open(s.t.Context(), config)
	require.NoError(s.t, err)
	s.manager = manager
	s.t.Cleanup(func() { assert.NoError(s.t, manager.Close(context.Background())) })
	<-time.After(5 * time.Second)
}

func (s *site) eachActive(bucket string, do func(engine *kv.Client, vb uint16)) {
	chains, err := s.manager.Map(s.t.Context(), bucket)
	require.NoError(s.t, err)
	for vb, chain := range chains {
		engine, err := kv.Connect(s.t.Context(), kv.Endpoint{Node: chain.Active(), Addr: chain.Active() + ":11210", Dial: s.config.Dial}, bucket)
		require.NoError(s.t, err)
		do(engine, uint16(vb))
		require.NoError(s.t, engine.Close())
	}
}

func (s *site) create(bucket string, replicas int) {
	require.NoError(s.t, s.manager.CreateBucket(s.t.Context(), rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets, Replicas: replicas}))
	s.eachActive(bucket, func(engine *kv.Client, vb uint16) {
		_, err := engine.Set(s.t.Context(), vb, "key", []byte("value"), 0, 0, 0)
		require.NoError(s.t, err)
	})
	s.buckets = append(s.buckets, bucket)
	<-time.After(5 * time.Second)
}

func (s *site) complete(run *rebalance.Run, err error) {
	require.NoError(s.t, err)
	report, err := run.Wait(s.t.Context())
	require.NoError(s.t, err)
	require.Equal(s.t, rebalance.Complete, report.Outcome, report.Cause)
}

func (s *site) rebalance() { s.complete(s.manager.Rebalance(s.t.Context(), rebalance.Request{})) }

// outdate makes the recovery use a backup from before n0 got more vbuckets.
func (s *site) outdate() {
	var backup bytes.Buffer
	s.old = store.NewMemory()
	require.NoError(s.t, errors.Join(s.manager.Backup(s.t.Context(), &backup), store.Restore(s.t.Context(), &backup, s.old)))
	require.NoError(s.t, s.manager.EditNode(s.t.Context(), "n0", rebalance.NodeEdit{Weight: new(2)}))
	s.rebalance()
}

func (s *site) lose() {
	require.NoError(s.t, s.manager.Close(s.t.Context()))
	s.stop["n1"]()
	s.stop["n2"]()
	s.config.Store = store.NewMemory()
}

// recover requires that exactly the forecast vbuckets lose their document, and that the status names them. It returns their number.
func (s *site) recover(forecast map[string]Bucket) (count int) {
	require.NoError(s.t, Run(s.t.Context(), s.config, s.old, s.survivors))
	s.config.Nodes = nil
	s.open(s.config)
	s.rebalance()
	status, err := s.manager.Status(s.t.Context())
	require.NoError(s.t, err)
	require.Len(s.t, status.Members, len(s.survivors))
	require.Len(s.t, status.Buckets, len(s.buckets))
	for _, b := range status.Buckets {
		s.eachActive(b.Name, func(engine *kv.Client, vb uint16) {
			emptied := forecast[b.Name].best[vb] == noCopy
			if _, err := engine.Get(s.t.Context(), vb, "key"); emptied {
				count++
				require.ErrorIs(s.t, err, mcbp.StatusKeyNotFound, "vb %d", vb)
			} else {
				require.NoError(s.t, err, "vb %d", vb)
			}
			losses := slices.DeleteFunc(slices.Clone(b.Losses), func(l rebalance.PossibleLoss) bool { return !slices.Contains(l.VBuckets, vb) })
			require.Len(s.t, losses, 1, "vb %d", vb)
			assert.Equal(s.t, emptied, losses[0].Emptied, "vb %d", vb)
		})
	}
	return count
}

func (s *site) forecast() map[string]Bucket {
	forecast, err := Forecast(s.t.Context(), s.config, s.old, s.survivors)
	require.NoError(s.t, err)
	return forecast
}

func TestARecoveryLosesOnlyTheForecastData(t *testing.T) {
	long.Only(t)
	for name, story := range map[string]struct {
		nodes, replicas, emptied int
		before                   func(*site)
		restarts                 bool
	}{
		"one replica":                {nodes: 3, replicas: 1, emptied: 4},
		"two replicas":               {nodes: 3, replicas: 2},
		"two survivors":              {nodes: 4, replicas: 1, emptied: 2},
		"the survivor has restarted": {nodes: 3, replicas: 1, emptied: 4, restarts: true},
		"no store":                   {nodes: 3, replicas: 1, emptied: 4, before: func(s *site) { s.old = store.NewMemory() }},
		"a backup lacks a bucket":    {nodes: 3, replicas: 1, before: func(s *site) { s.outdate(); s.create("carts", 2) }},
		"a backup, and a restart":    {nodes: 3, replicas: 1, before: (*site).outdate, restarts: true},
		"the survivor was failed over": {nodes: 3, replicas: 1, emptied: 4, before: func(s *site) {
			s.complete(s.manager.GracefulFailover(s.t.Context(), []string{"n0"}))
		}},
		"a rebalance was running": {nodes: 3, replicas: 2, before: func(s *site) {
			require.NoError(s.t, s.manager.EditNode(s.t.Context(), "n0", rebalance.NodeEdit{Weight: new(4)}))
			run, err := s.manager.Rebalance(s.t.Context(), rebalance.Request{})
			require.NoError(s.t, err)
			for progress := range run.Progress() {
				if progress.MovesPlanned > 0 {
					break
				}
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, story.nodes, story.replicas)
				if story.before != nil {
					story.before(s)
				}
				s.lose()
				forecast := s.forecast()
				if story.restarts {
					s.stop["n0"]()
					s.start("n0")
					assert.Contains(t, fmt.Sprint(s.forecast()["orders"].Lines()), "4 of 12 vbuckets have no copy left")
					assert.Contains(t, fmt.Sprint(s.forecast()["orders"].Lines()), "rely on the stored map")
				}
				assert.Equal(t, story.emptied, s.recover(forecast))
			})
		})
	}
}

// Since the backup, a manager with a fast clock has begun a generation, and so a term and epochs, that neither the backup nor our clock reaches.
func TestASurvivorHasSeenALaterTerm(t *testing.T) {
	long.Only(t)
	for _, restarts := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 3, 1)
			s.outdate()
			require.NoError(t, s.manager.Close(t.Context()))
			buckets, err := store.NewBuckets(t.Context(), s.config.Store)
			require.NoError(t, err)
			_, err = buckets.Renew(t.Context(), uint64(time.Now().Add(24*time.Hour).Unix()))
			require.NoError(t, err)
			s.open(s.config)
			s.rebalance()
			s.lose()
			forecast := s.forecast()
			if restarts {
				s.stop["n0"]()
				s.start("n0")
			}
			assert.Zero(t, s.recover(forecast))
		})
	}
}

// The operator names other new machines before the first ones have joined, which begins another recovery.
func TestASecondRecoveryFollowsBeforeAnyRebalance(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, 1)
		s.lose()
		forecast := s.forecast()
		require.NoError(t, Run(t.Context(), s.config, s.old, s.survivors))
		s.old, s.config.Store = s.config.Store, store.NewMemory()
		assert.Equal(t, 4, s.recover(forecast))
		lost, err := ReadLost(t.Context(), s.config.Store)
		require.NoError(t, err)
		assert.Equal(t, []string{"n1", "n2"}, settings.NamesOf(lost.Nodes), "they are still watched")
	})
}

// dying is a store that accepts only a limited number of writes.
type dying struct {
	store.Store

	left atomic.Int64
}

func (d *dying) CompareAndSet(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	if d.left.Add(-1) < 0 {
		return 0, errors.New("interrupted")
	}
	return d.Store.CompareAndSet(ctx, key, value, revision)
}

func TestARecoveryIsInterruptedAtAnyPointAndRepeated(t *testing.T) {
	long.Only(t)
	for writes, done := int64(0), false; !done; writes++ {
		synctest.Test(t, func(t *testing.T) {
			t.Log("writes:", writes)
			s := newSite(t, 3, 1)
			s.lose()
			forecast, config, short := s.forecast(), s.config, &dying{Store: s.config.Store}
			short.left.Store(writes)
			config.Store = short
			err := Run(t.Context(), config, s.old, s.survivors)
			if done = short.left.Load() >= 0; done {
				require.NoError(t, err)
			}
			require.Equal(t, 4, s.recover(forecast))
		})
	}
}

func TestALostNodeAnswersUnlessAMemberHasItsAddress(t *testing.T) {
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

func TestTheFirstFormatOfTheRecordOpens(t *testing.T) {
	kept := store.NewMemory()
	_, err := kept.CompareAndSet(t.Context(), "lost-machines", []byte(`{"nodes":[{"name":"n1","addr":"db1:11207"}],"watch_until":"2027-01-27T11:00:00Z"}`), 0)
	require.NoError(t, err)
	lost, err := ReadLost(t.Context(), kept)
	require.NoError(t, err)
	assert.Equal(t, &Lost{[]rebalance.Node{{Name: "n1", Addr: "db1:11207"}}, time.Date(2027, 1, 27, 11, 0, 0, 0, time.UTC)}, lost)
}
