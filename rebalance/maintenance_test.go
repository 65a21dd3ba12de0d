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

func (i *interrupted) startMaintenance(length time.Duration) Maintenance {
	i.t.Helper()
	m, err := i.cluster.StartMaintenance(WithOrigin(i.t.Context(), Origin{Who: "ann", Reason: "new disks"}), length, "")
	require.NoError(i.t, err)
	return m
}

func TestAMaintenanceWindowSuspendsRepairsAndCompaction(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		i.world.nodes["n1"].files = map[uint16]kv.FileSize{3: {File: 10 << 20, Data: 5 << 20}}
		i.world.mu.Unlock()
		m := i.startMaintenance(2 * time.Hour)
		assert.Equal(t, 2*time.Hour, m.Until.Sub(m.Since))
		reasons, done := i.janitorReasons(), i.journal()
		chains := i.chains()
		i.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		i.world.restart("n2")
		actortest.Elapse(time.Hour)
		assert.Empty(t, reasons())
		for _, op := range done() {
			assert.Contains(t, []string{"configuration", "node list"}, op.What, "clients still get their maps")
		}
		assert.False(t, i.admits("n2"))
		status, err := i.cluster.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, &m, status.Maintenance)

		actortest.Elapse(time.Hour)
		i.settle("n2")
		assert.Equal(t, "maintenance ended", reasons()[0])
		i.requireServed()
		i.until("the file is compacted", func() bool {
			i.world.mu.Lock()
			defer i.world.mu.Unlock()
			return i.world.nodes["n1"].files[3].File == 5<<20
		})
		assert.Nil(t, i.cluster.Maintenance())
	})
}

func TestAMaintenanceWindowCanBeShortenedOrEnded(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		require.NoError(t, i.cluster.EndMaintenance(t.Context()), "there is none")
		first := i.startMaintenance(time.Hour)
		actortest.Elapse(time.Minute)
		second := i.startMaintenance(10 * time.Second)
		assert.Equal(t, first.Since, second.Since)
		reasons := i.janitorReasons()
		actortest.Elapse(11 * time.Second)
		assert.Equal(t, []string{"maintenance ended"}, reasons(), "it was made shorter")

		i.startMaintenance(time.Hour)
		require.NoError(t, i.cluster.EndMaintenance(t.Context()))
		assert.Equal(t, []string{"maintenance ended"}, reasons())
		for _, length := range []time.Duration{0, -time.Second, maxMaintenance + 1} {
			_, err := i.cluster.StartMaintenance(t.Context(), length, "")
			assert.ErrorContains(t, err, "must be more than 0 and at most 168h0m0s")
		}
	})
}

// Without agents, replication runs in the manager. So the next manager resumes replication, but does nothing else.
func TestAMaintenanceWindowOutlivesItsManager(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.startMaintenance(time.Hour)
		chains := i.chains()
		i.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		require.NoError(t, i.reopen())
		done := i.journal()
		actortest.Elapse(time.Minute)
		assert.Equal(t, &m, i.cluster.Maintenance())
		for _, op := range done() {
			assert.NotContains(t, op.What, "state", op)
			assert.NotEqual(t, "delete", op.What, op)
		}
		for vb, chain := range chains {
			stream := i.world.replications[chain[1]].streams[uint16(vb)]
			if vb == 0 {
				assert.Empty(t, stream, "it has no active")
			} else {
				assert.Equal(t, chain.Active(), stream, "vb %d", vb)
			}
		}
		actortest.Elapse(time.Hour)
		i.requireServed()
		i.requireStreams()
	})
}

// Clients that still know a node as the active must not go on writing there for hours.
func TestAFailedOverNodeIsDemotedEvenInAMaintenanceWindow(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.startMaintenance(time.Hour)
		i.world.takeDownForFailover("n0")
		require.NoError(t, i.failOver(failoverOf("n0")).Err)
		actives := func() (vbs []uint16) {
			i.world.mu.Lock()
			defer i.world.mu.Unlock()
			for vb, copied := range i.world.nodes["n0"].copies {
				if copied.state == mcbp.VBucketActive {
					vbs = append(vbs, vb)
				}
			}
			return vbs
		}
		actortest.Elapse(time.Minute)
		reasons := i.janitorReasons()
		i.world.setDown("n0", false)
		actortest.Elapse(time.Minute)
		require.Empty(t, reasons())
		require.NotEmpty(t, actives(), "nobody has noticed its return")
		i.cluster.nodesChanged.Publish(NodeChanged{Before: NodeStatus{Node: "n0", State: NodeDown}, After: NodeStatus{Node: "n0", State: NodeUp}})
		actortest.Elapse(time.Minute)
		assert.Empty(t, actives())
		assert.Equal(t, []string{janitor.ReasonOutdated}, reasons())
	})
}

// An operator's command also makes the repairs that it needs.
func TestCommandsWorkInAMaintenanceWindow(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.startMaintenance(100 * time.Hour)
		chains := i.chains()
		i.damage(chains[0].Active(), 0, mcbp.VBucketDead)
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		i.damage(i.chains()[0].Active(), 0, mcbp.VBucketDead)
		require.NoError(t, i.janitor().Problem())
		i.requireServed()
		i.failOver(FailoverRequest{Nodes: []string{"n2"}})
		i.requireServed("n2")
	})
}

func TestARetryWaitsForTheEndOfAMaintenanceWindow(t *testing.T) {
	long.Only(t)
	inRetryingCluster(t, RetryConfig{After: time.Minute, MaxAttempts: 1}, func(t *testing.T, i *interrupted) {
		i.failTakeovers()
		i.failed()
		i.world.setGate(nil)
		i.startMaintenance(time.Hour)
		actortest.Elapse(59 * time.Minute)
		assert.Equal(t, RetryPending, i.pending().State)
		actortest.Elapse(2 * time.Minute)
		assert.Nil(t, i.pending(), "it was done")
		assert.True(t, i.chains().Balanced(request.Keep...))
	})
}
