package clusters

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
)

// watchedCluster has three nodes with agents, which are failed over after 15 s.
type watchedCluster struct {
	*testing.T
	*rebalancetest.Kit

	manager *rebalance.Cluster
	faults  *fault.Script
}

func inWatchedCluster(t *testing.T, diskPeriod rebalance.Seconds, test func(c watchedCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := watchedCluster{T: t, faults: fault.NewScript(1)}
		options := rebalancetest.Options{Agents: true, ConfigureEngine: func(o *kvnode.Options) { o.Faults = c.faults }}
		c.Kit, c.manager = rebalancetest.Open(t, options, rebalance.BucketConfig{Name: "orders", VBuckets: 6, Replicas: 1})
		require.NoError(t, c.manager.SetAutoFailover(t.Context(),
			rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 15, AddBackAfter: 30, DiskPeriod: diskPeriod}))
		require.NoError(t, c.Write(t.Context(), "orders", 50))
		actortest.Elapse(5 * time.Second)
		test(c)
	})
}

func (c watchedCluster) status() rebalance.Status {
	status, err := c.manager.Status(c.Context())
	require.NoError(c, err)
	return status
}

func (c watchedCluster) isFailedOver(node string) bool {
	return slices.ContainsFunc(c.status().Members, func(m rebalance.Member) bool {
		return m.Name == node && m.Membership == rebalance.FailedOver
	})
}

func (c watchedCluster) unmet() []rebalance.Unmet {
	unmet, err := c.manager.Unmet(c.Context(), rebalance.Healthy)
	require.NoError(c, err)
	return unmet
}

// crash kills the engine of n2, starts it again a second later, and lets it run for a while.
func (c watchedCluster) crash(uptime time.Duration) {
	c.Engine("n2").Kill()
	actortest.Elapse(time.Second)
	c.Restart("n2")
	actortest.Elapse(uptime)
}

func TestAnEngineThatKeepsCrashingIsFailedOver(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		began, crashes := time.Now(), 0
		for ; !c.isFailedOver("n2"); crashes++ {
			require.Less(c, time.Since(began), 40*time.Second)
			c.crash(2 * time.Second)
		}
		assert.Greater(c, time.Since(began), 15*time.Second)
		require.NoError(c, c.CheckWrites(c.Context()))

		actortest.Elapse(5 * time.Minute) // it returns once it stays up
		assert.False(c, c.isFailedOver("n2"))
		assert.Empty(c, c.unmet())
		require.NoError(c, c.CheckWrites(c.Context()))
	})
}

// The manager never finds a connection refused. It only finds that the engine is loading its bucket
// again, which would usually give the engine two minutes.
func TestAnEngineThatRestartsAtOnceAfterEachCrashIsFailedOver(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		warmUp := fault.SlowDisk{For: 200 * time.Millisecond, Kinds: []kvnode.DiskKind{kvnode.DiskRead}}
		_, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2"}, Do: warmUp})
		require.NoError(c, err)
		for began := time.Now(); !c.isFailedOver("n2"); actortest.Elapse(3 * time.Second) {
			require.Less(c, time.Since(began), 30*time.Second)
			c.Engine("n2").Kill()
			require.NoError(c, c.Engine("n2").Restart())
		}
		require.NoError(c, c.CheckWrites(c.Context()))
	})
}

func TestACrashLoopWhoseFailoverIsRefusedIsOneIncident(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		_, err := c.manager.StartMaintenance(c.Context(), time.Hour, "")
		require.NoError(c, err)
		crash := func() {
			c.crash(time.Second)
			_, _ = c.manager.Janitor(c.Context()) // it loads the bucket, and may fail because of the warm-up
			actortest.Elapse(5 * time.Second)
		}
		for range 10 {
			crash()
		}
		require.Len(c, c.status().Incidents, 1)
		assert.NotEmpty(c, c.status().Incidents[0].ToDo)
		actortest.Elapse(time.Minute)
		assert.Empty(c, c.status().Incidents[0].ToDo)
	})
}

func TestOtherShortOutagesCauseNoFailover(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, outages := range map[string]func(c watchedCluster){
		"only two crashes follow a start": func(c watchedCluster) {
			for range 3 {
				c.crash(20 * time.Second)
			}
		},
		"a minute of uptime": func(c watchedCluster) {
			for range 3 {
				c.crash(20 * time.Second)
				c.crash(65 * time.Second)
			}
		},
		"a flapping network": func(c watchedCluster) {
			for range 6 {
				c.Partition("n2")
				actortest.Elapse(9 * time.Second)
				c.Heal()
				actortest.Elapse(9 * time.Second)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWatchedCluster(t, 0, func(c watchedCluster) {
				outages(c)
				assert.Empty(c, c.status().Incidents)
				assert.False(c, c.isFailedOver("n2"))
			})
		})
	}
}

func TestTheStatusDoesNotAdviseWaitingForAFailoverThatNeverComes(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		for outage := range 4 {
			c.Engine("n2").Kill()
			actortest.Elapse(5 * time.Second)
			if advice := c.status().Advice[0].Text; outage < 2 {
				assert.Contains(c, advice, "wait")
			} else {
				assert.NotContains(c, advice, "wait")
			}
			c.Restart("n2")
			actortest.Elapse(70 * time.Second)
		}
	})
}

// Whenever n2 is down too, the manager lacks a majority, and the timer for n1 starts again.
func TestTheStatusDoesNotAdviseWaitingWhileAnotherNodeKeepsCrashing(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		for range 4 {
			c.crash(3 * time.Second)
		}
		actortest.Elapse(5 * time.Second)
		c.Engine("n1").Kill()
		actortest.Elapse(2 * time.Second)
		require.Equal(c, rebalance.NodeUp, c.status().Nodes[2].State)
		assert.NotContains(c, c.status().Advice[0].Text, "wait")
	})
}

// stopFlusher makes the disk of n2 take no writes, without any error, and then writes to all nodes.
func (c watchedCluster) stopFlusher() *fault.Fault {
	stopped, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2"}, Do: fault.SlowDisk{}})
	require.NoError(c, err)
	require.NoError(c, c.Write(c.Context(), "orders", 50))
	return stopped
}

func TestANodeThatPersistsNothingIsNotHealthy(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		stopped := c.stopFlusher()
		actortest.Elapse(55 * time.Second)
		require.Empty(c, c.unmet())
		actortest.Elapse(15 * time.Second)
		status := c.status()
		require.Equal(c, rebalance.NodeNotPersisting, status.Nodes[2].Problem)
		assert.Equal(c, "shearpin failover --graceful n2", status.Advice[0].Command)
		assert.NotEmpty(c, c.unmet())

		actortest.Elapse(4 * time.Minute)
		require.Len(c, c.status().Warnings, 1)
		assert.Equal(c, cluster.WarningUnpersisted, c.status().Warnings[0].Kind)
		assert.False(c, c.isFailedOver("n2"))

		stopped.Remove()
		actortest.Elapse(10 * time.Second)
		assert.Empty(c, c.unmet())
		assert.Empty(c, c.status().Warnings)
	})
}

func TestANodeThatPersistsNothingIsFailedOverAfterTheDiskPeriod(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 120, func(c watchedCluster) {
		stopped := c.stopFlusher()
		actortest.Elapse(115 * time.Second)
		require.False(c, c.isFailedOver("n2"))
		actortest.Elapse(30 * time.Second)
		require.True(c, c.isFailedOver("n2"))
		assert.Contains(c, c.status().Incidents[0].Steps[0].Text, "has written none of its latest changes to disk")
		require.NoError(c, c.CheckWrites(c.Context()))

		actortest.Elapse(2 * time.Minute) // a return would hang, and would hold up the rebuild
		assert.True(c, c.isFailedOver("n2"))
		assert.Equal(c, rebalance.NodeNotPersisting, c.status().Nodes[2].Problem)

		stopped.Remove()
		actortest.Elapse(time.Minute)
		assert.False(c, c.isFailedOver("n2"))
		assert.Empty(c, c.unmet())
	})
}

// The lost vbuckets are in no chain any more, but n2 still has them, partly only in its memory.
func TestNoRestartIsAdvisedWhileANodeThatPersistsNothingHasLostVBuckets(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		require.NoError(c, c.manager.CreateBucket(c.Context(), rebalance.BucketConfig{
			Name: "single", VBuckets: 6, AnyVBuckets: true, NoReplicas: true,
		}))
		defer c.stopFlusher().Remove()
		actortest.Elapse(70 * time.Second)
		_, err := c.manager.Failover(c.Context(), rebalance.FailoverRequest{Nodes: []string{"n2"}, AllowUnsafe: true})
		require.NoError(c, err)
		actortest.Elapse(5 * time.Second)
		require.Equal(c, rebalance.NodeNotPersisting, c.status().Nodes[2].Problem)
		assert.Equal(c, "shearpin add-back n2", c.status().Advice[0].Command)
		assert.Contains(c, c.status().Advice[0].Text, "don't restart its engine yet")
	})
}

func TestARefusedFailoverAdvisesNoStartOfAnEngineThatPersistsNothing(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 60, func(c watchedCluster) {
		require.NoError(c, c.manager.CreateBucket(c.Context(), rebalance.BucketConfig{
			Name: "single", VBuckets: 6, AnyVBuckets: true, NoReplicas: true,
		}))
		defer c.stopFlusher().Remove()
		require.NoError(c, c.Write(c.Context(), "single", 50))
		actortest.Elapse(3 * time.Minute)
		incidents := c.status().Incidents
		refused := slices.IndexFunc(incidents, func(i cluster.Incident) bool { return i.Refused != "" })
		require.GreaterOrEqual(c, refused, 0, "%+v", incidents)
		assert.Contains(c, incidents[refused].ToDo, "Don't restart n2 yet")
	})
}

// The manager doesn't poll a node that is failed over, so no poll shows that the restart has
// helped.
func TestARestartEndsTheProblemOfAStoppedFlusher(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
		stopped := c.stopFlusher()
		actortest.Elapse(70 * time.Second)
		require.Equal(c, rebalance.NodeNotPersisting, c.status().Nodes[2].Problem)
		_, err := c.manager.Failover(c.Context(), rebalance.FailoverRequest{Nodes: []string{"n2"}})
		require.NoError(c, err)
		c.crash(0)
		stopped.Remove()
		actortest.Elapse(time.Second)
		assert.Empty(c, c.status().Nodes[2].Problem)
	})
}

// The disk of n2 needs 100 s for a bucket. It counts as slow, and not as hung, if it meanwhile
// persists the writes to another bucket.
func TestAComparisonWaitsForASlowDisk(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, writesPerSecond := range map[string]int{"slow": 6, "hung": 0} {
		t.Run(name, func(t *testing.T) {
			inWatchedCluster(t, rebalance.Never, func(c watchedCluster) {
				require.NoError(c, c.manager.CreateBucket(c.Context(),
					rebalance.BucketConfig{Name: "carts", VBuckets: 3, AnyVBuckets: true, Replicas: 1}))
				actortest.Elapse(2 * time.Minute)
				slow, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2", Bucket: "orders"}, Do: fault.SlowDisk{}})
				require.NoError(c, err)
				require.NoError(c, c.Write(c.Context(), "orders", 50))
				var writer sync.WaitGroup
				defer writer.Wait()
				writer.Go(func() {
					defer slow.Remove()
					for range 100 {
						assert.NoError(c, c.Write(c.Context(), "carts", writesPerSecond))
						actortest.Elapse(time.Second)
					}
				})
				report, err := c.manager.VerifyReplicas(c.Context(), "orders", rebalance.VerifyRequest{Documents: true})
				require.NoError(c, err)
				assert.Equal(c, writesPerSecond > 0, report.Equal, "%+v", report)
			})
		})
	}
}

func TestDisabledTrafficIsAProblemUntilTheJanitorIsAskedToRun(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		engine := c.connect("n2")
		defer engine.Close()
		require.NoError(c, engine.DisableTraffic(c.Context()))
		actortest.Elapse(2 * time.Minute)
		unmet := c.unmet()
		require.Len(c, unmet, 1)
		assert.Equal(c, rebalance.ProblemTraffic, unmet[0].Kind)
		assert.Equal(c, "n2", unmet[0].Node)
		assert.False(c, c.isFailedOver("n2"))

		report, err := c.manager.Janitor(c.Context())
		require.NoError(c, err)
		require.NoError(c, report.Problem())
		require.NoError(c, c.Write(c.Context(), "orders", 50))
		actortest.Elapse(5 * time.Second)
		assert.Empty(c, c.unmet())
		assert.Empty(c, c.status().Buckets[0].Losses)
		require.NoError(c, c.CheckWrites(c.Context()))
	})
}

func (c watchedCluster) connect(node string) *kv.Client {
	config := c.Config()
	at := kv.Endpoint{Addr: c.Engine(node).Addr(), Credentials: config.Credentials, Dial: config.Dial}
	engine, err := kv.Connect(c.Context(), at, "orders")
	require.NoError(c, err)
	return engine
}

// The engine of n2 closes the checks' connections, as it would close any client's.
func TestClientsThatCannotConnectNeitherCauseNorPreventAnything(t *testing.T) {
	long.Only(t)
	inWatchedCluster(t, 0, func(c watchedCluster) {
		isCheck := func(f mcbp.Frame) bool { return string(f.Key()) == "shearpin-client-check" }
		refusing, err := c.faults.Add(fault.Rule{
			Match: fault.Match{Node: "n2", Opcodes: []mcbp.Opcode{mcbp.OpHello}, Where: isCheck}, Do: fault.Close{},
		})
		require.NoError(c, err)
		actortest.Elapse(2 * time.Minute)
		unmet := c.unmet()
		require.Len(c, unmet, 1)
		assert.Equal(c, rebalance.ProblemConnection, unmet[0].Kind)
		assert.Empty(c, c.status().Incidents)

		c.Kill("n1")
		actortest.Elapse(30 * time.Second)
		require.True(c, c.isFailedOver("n1"))
		c.Restart("n1")
		actortest.Elapse(3 * time.Minute)
		require.False(c, c.isFailedOver("n1"))
		run, err := c.manager.Rebalance(c.Context(), rebalance.Request{Keep: []string{"n0", "n2"}})
		require.NoError(c, err)
		report, err := run.Wait(c.Context())
		require.NoError(c, err)
		require.NoError(c, report.Err)

		refusing.Remove()
		actortest.Elapse(10 * time.Second)
		assert.Empty(c, c.unmet())
	})
}
