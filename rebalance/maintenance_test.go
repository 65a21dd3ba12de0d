package rebalance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/test/long"
)

func (fc *fakeCluster) startMaintenance(length time.Duration) Maintenance {
	fc.t.Helper()
	m, err := fc.cluster.StartMaintenance(WithOrigin(fc.t.Context(), Origin{Who: "ann", Reason: "new disks"}), length, "")
	require.NoError(fc.t, err)
	return m
}

func TestAMaintenanceWindowSuspendsRepairsAndCompaction(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		fc.world.nodes["n1"].files = map[uint16]kv.FileSize{3: {File: 10 << 20, Data: 5 << 20}}
		fc.world.mu.Unlock()
		m := fc.startMaintenance(2 * time.Hour)
		assert.Equal(t, 2*time.Hour, m.Until.Sub(m.Since))
		reasons, done := fc.janitorReasons(), fc.journal()
		chains := fc.chains()
		fc.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		fc.world.restart("n2")
		actortest.Elapse(time.Hour)
		assert.Empty(t, reasons())
		for _, op := range done() {
			assert.Contains(t, []string{"configuration", "node list"}, op.What, "clients still get their maps")
		}
		assert.False(t, fc.admits("n2"))
		status, err := fc.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, &m, status.Maintenance)

		actortest.Elapse(time.Hour)
		fc.settle("n2")
		assert.Equal(t, "maintenance ended", reasons()[0])
		fc.requireServed()
		fc.until("the file is compacted", func() bool {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			return fc.world.nodes["n1"].files[3].File == 5<<20
		})
		assert.Nil(t, fc.cluster.Maintenance())
	})
}

func TestAMaintenanceWindowCanBeShortenedOrEnded(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, fc.cluster.EndMaintenance(t.Context()), "there is none")
		first := fc.startMaintenance(time.Hour)
		actortest.Elapse(time.Minute)
		second := fc.startMaintenance(10 * time.Second)
		assert.Equal(t, first.Since, second.Since)
		reasons := fc.janitorReasons()
		actortest.Elapse(11 * time.Second)
		assert.Equal(t, []string{"maintenance ended"}, reasons(), "it was made shorter")

		fc.startMaintenance(time.Hour)
		require.NoError(t, fc.cluster.EndMaintenance(t.Context()))
		assert.Equal(t, []string{"maintenance ended"}, reasons())
		for _, length := range []time.Duration{0, -time.Second, maxMaintenance + 1} {
			_, err := fc.cluster.StartMaintenance(t.Context(), length, "")
			assert.ErrorContains(t, err, "must be more than 0 and at most 168h0m0s")
		}
	})
}

// Without agents, replication runs in the manager. So the next manager resumes replication, but
// does nothing else.
func TestMaintenanceWindowSurvivesManagerRestart(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.startMaintenance(time.Hour)
		chains := fc.chains()
		fc.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		require.NoError(t, fc.reopen())
		done := fc.journal()
		actortest.Elapse(time.Minute)
		assert.Equal(t, &m, fc.cluster.Maintenance())
		for _, op := range done() {
			assert.NotContains(t, op.What, "state", op)
			assert.NotEqual(t, "delete", op.What, op)
		}
		for vb, chain := range chains {
			stream := fc.world.replications[chain[1]].streams[uint16(vb)]
			if vb == 0 {
				assert.Empty(t, stream, "it has no active")
			} else {
				assert.Equal(t, chain.Active(), stream, "vb %d", vb)
			}
		}
		actortest.Elapse(time.Hour)
		fc.requireServed()
		fc.requireStreams()
	})
}

// Clients that still know a node as the active must not go on writing there for hours.
func TestAFailedOverNodeIsDemotedEvenInAMaintenanceWindow(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.startMaintenance(time.Hour)
		fc.world.takeDownForFailover("n0")
		require.NoError(t, fc.failOver(failoverOf("n0")).Err)
		actives := func() (vbs []uint16) {
			fc.world.mu.Lock()
			defer fc.world.mu.Unlock()
			for vb, copied := range fc.world.nodes["n0"].copies {
				if copied.state == mcbp.VBucketActive {
					vbs = append(vbs, vb)
				}
			}
			return vbs
		}
		actortest.Elapse(time.Minute)
		reasons := fc.janitorReasons()
		fc.world.setDown("n0", false)
		actortest.Elapse(time.Minute)
		require.Empty(t, reasons())
		require.NotEmpty(t, actives(), "nobody has noticed its return")
		fc.cluster.nodesChanged.Publish(NodeChanged{
			Before: NodeStatus{Node: "n0", State: NodeDown}, After: NodeStatus{Node: "n0", State: NodeUp},
		})
		actortest.Elapse(time.Minute)
		assert.Empty(t, actives())
		assert.Equal(t, []string{janitor.ReasonOutdated}, reasons())
	})
}

// An operator's command also makes the repairs that it needs.
func TestCommandsWorkInAMaintenanceWindow(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.startMaintenance(100 * time.Hour)
		chains := fc.chains()
		fc.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		fc.damage(fc.chains()[0].Active(), 0, mcbp.VBucketDead)
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed()
		fc.failOver(FailoverRequest{Nodes: []string{"n2"}})
		fc.requireServed("n2")
	})
}

func TestARetryWaitsForTheEndOfAMaintenanceWindow(t *testing.T) {
	long.Only(t)
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 1}, func(t *testing.T, fc *fakeCluster) {
		fc.failTakeovers()
		fc.failedRebalance()
		fc.world.setGate(nil)
		fc.startMaintenance(time.Hour)
		actortest.Elapse(59 * time.Minute)
		assert.Equal(t, RetryPending, fc.pending().State)
		actortest.Elapse(2 * time.Minute)
		assert.Nil(t, fc.pending(), "it was done")
		assert.True(t, fc.chains().Balanced(request.Keep...))
	})
}
