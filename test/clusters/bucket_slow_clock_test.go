//go:build long

package clusters

import (
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// slowClock is a cluster with a maximum TTL, in which the clock of n1 can be set back. A replica
// limits each expiry to the maximum TTL by its own clock. So it shortens the lives of the documents
// that it receives while its clock is behind.
type slowClock struct {
	damaged
	lag atomic.Int64
}

func newSlowClock(t *testing.T, replicas int, auto rebalance.AutoFailoverSettings) *slowClock {
	s := &slowClock{}
	bucket := rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: replicas, MaxTTL: "1h"}
	s.World = clustertest.NewWith(t, 3, 3, bucket, func(o *kvnode.Options) {
		clustertest.LikeRealEngines(t)(o)
		if o.Name == "n1" {
			o.Now = func() time.Time { return time.Now().Add(-time.Duration(s.lag.Load())) }
		}
	}, func(c *rebalance.Config) {
		if auto.Mode == rebalance.AutoFailoverOn {
			clustertest.Agents{}.OnMembers(t)(c)
		}
		c.Store, c.DivergedFolder, c.AutoFailover = memoryStore(t), t.TempDir(), auto
		s.config = *c
	})
	return s
}

func (s *slowClock) setBack() {
	s.lag.Store(int64(2 * time.Hour))
	actortest.Elapse(time.Minute)
	require.Zero(s.T, s.ActivesOn("n1"))
}

func (s *slowClock) write() {
	s.written = s.Write(100, "order ")
	actortest.Elapse(3 * time.Second)
}

// correct returns when the manager has noticed the right time, but has yet to compare the copies.
func (s *slowClock) correct() {
	s.lag.Store(0)
	actortest.Elapse(12 * time.Second)
}

func TestCopiesFromATimeWithASlowClockExpireNothingEarly(t *testing.T) {
	keepOthers := func(s *slowClock) {
		require.ErrorIs(s.T, s.rebalance(), rebalance.ErrCopiesInDoubt)
		actortest.Elapse(2 * time.Minute)
		for _, copies := range s.comparison().Differences {
			require.NotEqual(s.T, "n1", copies.Keep)
			s.vb = copies.VB
			require.NoError(s.T, s.choose(copies.Keep, false))
		}
	}
	for name, test := range map[string]struct {
		meanwhile, afterwards func(*slowClock)
	}{
		"the node stays": {meanwhile: func(*slowClock) {}, afterwards: keepOthers},
		"the manager is replaced": {
			meanwhile: func(s *slowClock) {
				require.NoError(s.T, s.Cluster.Close(s.Ctx))
				s.lag.Store(0)
				s.Cluster = clustertest.Open(s.T, s.config)
			},
			afterwards: keepOthers,
		},
		"the node is failed over": {
			meanwhile:  func(s *slowClock) { require.NoError(s.T, s.result(s.Cluster.GracefulFailover(s.Ctx, []string{"n1"}))) },
			afterwards: func(s *slowClock) { require.NoError(s.T, s.Cluster.AddBack(s.Ctx, "n1")) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				s := newSlowClock(t, 1, rebalance.AutoFailoverSettings{})
				s.setBack()
				s.write()
				test.meanwhile(s)
				s.correct()
				test.afterwards(s)
				require.NoError(t, s.rebalance())
				assert.Positive(t, s.ActivesOn("n1"))
				s.RequireDocuments(s.written)
				assert.Empty(t, s.status().Buckets[0].Losses)
			})
		})
	}
}

func TestAFailoverPrefersAReplicaWhoseClockWasNeverSlow(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 2, rebalance.AutoFailoverSettings{})
		s.setBack()
		s.write()
		s.correct()
		s.Kill("n0")
		report := s.FailOver("n0")
		require.NoError(t, report.Err)
		assert.Zero(t, s.ActivesOn("n1"))
		assert.Empty(t, report.Buckets[0].InDoubt)
		s.RequireDocuments(s.written)
	})
}

func TestAFailoverNeedsConsentToPromoteAReplicaWhoseClockWasSlow(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 1, rebalance.AutoFailoverSettings{})
		s.setBack()
		s.write()
		s.correct()
		s.Kill("n0")
		first := s.FailOver("n0").Buckets[0]
		require.Zero(t, s.ActivesOn("n1"))
		waiting := slices.Sorted(maps.Keys(first.Refused))
		require.NotEmpty(t, waiting)
		require.ErrorIs(t, first.Refused[waiting[0]], rebalance.ErrWrongCopy)
		require.NotEmpty(t, first.Promoted, "the other vbuckets needn't wait")

		report, err := s.Cluster.Failover(s.Ctx, rebalance.FailoverRequest{Nodes: []string{"n0"}, AllowUnsafe: true})
		require.NoError(t, err)
		assert.Equal(t, waiting, report.Buckets[0].InDoubt)
		s.Janitor()
		losses := s.status().Buckets[0].Losses
		require.Len(t, losses, 1)
		assert.Equal(t, waiting, losses[0].VBuckets)
	})
}

func TestAFailbackWaitsForTheComparisonOfTheReplicas(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 1, rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, AddBackAfter: 1})
		s.write()
		before := s.ActivesOn("n1")
		s.setBack()
		s.correct()
		actortest.Elapse(2 * time.Minute)
		assert.Equal(t, before, s.ActivesOn("n1"))
		s.RequireDocuments(s.written)
	})
}

func TestAVBucketThatWaitedForAClockReportsNoLoss(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 0, rebalance.AutoFailoverSettings{})
		s.write()
		s.lag.Store(int64(2 * time.Hour))
		s.Restart("n1")
		actortest.Elapse(30 * time.Second)
		require.NotEmpty(t, s.status().Buckets[0].Held)
		s.lag.Store(0)
		s.Restart("n1")
		actortest.Elapse(30 * time.Second)
		s.RequireDocuments(s.written)
		assert.Empty(t, s.status().Buckets[0].Losses)
	})
}

// An empty vbucket has nothing to expire yet, but its first writes would get wrong expiries.
func TestAnEngineThatRestartsWithASlowClockServesNoEmptyVBucket(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 1, rebalance.AutoFailoverSettings{})
		require.Positive(t, s.ActivesOn("n1"))
		s.Kill("n1")
		s.lag.Store(int64(2 * time.Hour))
		s.StartAgain("n1")
		for end := time.Now().Add(10 * time.Second); time.Now().Before(end); actortest.Elapse(10 * time.Millisecond) {
			for vb, client := uint16(0), s.Client("n1"); client != nil && vb < 16; vb++ {
				answer, err := client.Do(s.Ctx, &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: vb, Key: []byte("order")})
				require.NoError(t, err)
				require.NotEqual(t, mcbp.StatusKeyNotFound, answer.Status(), "n1 serves vb %d", vb)
			}
		}
		require.Zero(t, s.ActivesOn("n1"))
		s.RequireDocuments(s.Write(100, "order "))
	})
}

func TestANewBucketGetsNoActiveOnANodeWithASlowClock(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		s := newSlowClock(t, 1, rebalance.AutoFailoverSettings{})
		s.setBack()
		require.NoError(t, s.Cluster.CreateBucket(s.Ctx, rebalance.BucketConfig{Name: "carts", VBuckets: 16, Replicas: 1}))
		assert.Zero(t, s.status().Buckets[0].Map.Nodes["n1"].Active)

		unreplicated := rebalance.BucketConfig{Name: "logs", VBuckets: 16, NoReplicas: true}
		require.ErrorIs(t, s.Cluster.CreateBucket(s.Ctx, unreplicated), rebalance.ErrWrongCopy)
		logs := s.status().Buckets[1]
		assert.Len(t, logs.Held, logs.Map.Nodes["n1"].Active, "without a replica, they wait for the clock")
		s.correct()
		s.Janitor() // its periodic runs are off in these tests
		assert.Empty(t, s.status().Buckets[1].Held)
	})
}
