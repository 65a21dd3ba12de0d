//go:build long

package faults

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// withWrongClocks runs a test with a leader whose clock is fast, and with one whose clock is slow.
// handOver starts a leader whose clock is right.
func withWrongClocks(t *testing.T, test func(w *world, handOver func()), others ...string) {
	t.Parallel()
	for _, ahead := range append(others, "10m", "-10m") {
		t.Run(ahead, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4, replicas: 1, agents: true}, 1, new(counts))
				w.tell("stop-manager", "clock "+ahead, "start-manager", "wait 4s")
				require.True(t, w.takesDurableWrites())
				test(w, func() { w.tell("stop-manager", "clock 0s", "start-manager") })
			})
		})
	}
}

func (w *world) reports() []rebalance.Report {
	reports, err := w.manager.Reports(w.t.Context())
	require.NoError(w.t, err)
	return reports
}

func TestClockSkewNodeReturnNeedsOnlyOneRebalance(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		w.diverge()
		handOver()
		w.step("join n1")
		require.True(w.t, within(30*time.Second, w.whole))
		assert.Len(w.t, w.reports(), 1)
		var story []string
		for _, step := range w.manager.Incidents()[0].Steps {
			story = append(story, step.Text)
		}
		assert.Regexp(w.t,
			"decided to fail over.*taken over.*came back.*saved.*added n1 back.*restored the placement", strings.Join(story, "; "))
	})
}

func TestClockSkewDoesNotDelayRebuild(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		w.tell("auto after_s=1 rebuild_after_s=10", "kill n1", "wait 3s")
		require.NotNil(w.t, w.status().AutoFailover.Rebuild)
		handOver()
		assert.True(w.t, within(30*time.Second, func() bool { return w.status().AutoFailover.Rebuild == nil }))
	})
}

// loseWrites gives older files to both copies of a vbucket that n1 has no part in.
func (w *world) loseWrites() {
	all := w.allVBuckets()
	at := all[slices.IndexFunc(all, func(at vbucket) bool {
		return !w.chainOf(at).Contains("n1") && len(w.chainOf(at).Members()) == 2
	})]
	chain := w.chainOf(at)
	w.tell("save "+chain[0], "save "+chain[1])
	require.True(w.t, w.takesDurableWrite(at))
	elapse(3 * time.Second)
	for _, step := range []string{"stop ", "restore ", "start "} {
		w.tell(step+chain[0], step+chain[1])
	}
	elapse(15 * time.Second)
	require.NotEqual(w.t, "vbuckets with a possible loss: 0", w.possibleLosses())
}

func TestClockSkewLossBeforeFailoverDoesNotBlockAddBack(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		w.loseWrites()
		handOver()
		w.diverge()
		w.step("join n1")
		assert.True(w.t, within(30*time.Second, w.whole))
	})
}

func TestClockSkewLossAfterFailoverStillBlocksAddBack(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		w.diverge()
		handOver()
		w.step("wait 4s")
		w.loseWrites()
		w.step("join n1")
		elapse(15 * time.Second)
		require.Equal(w.t, []string{"n1"}, w.failedOverNodes())
		assert.Contains(w.t, w.status().Returns[0].Obstacle, "may have been lost")
	})
}

// While no manager runs, the replicas of n1 fall behind, and then n1 dies.
func TestClockSkewDoesNotMakeLaggingReplicaCountAsInSync(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		defer w.startWriters()()
		w.tell("hang n0", "wait 12s", "unhang n0", "wait 12s") // so that this manager stores its times
		w.tell("stop-manager", "hang n0", "hang n2", "hang n3", "kill-agent n0", "kill-agent n2", "kill-agent n3", "wait 15s", "kill n1")
		w.tell("mend-network", "start-agent n0", "start-agent n2", "start-agent n3")
		handOver()
		w.step("wait 4s")
		assert.Equal(w.t, "shearpin failover n1: refused", w.step("shearpin failover n1"))
	}, "20s") // too little for the next leader to notice
}

func TestClockSkewDoesNotReopenMaintenanceWindow(t *testing.T) {
	t.Parallel()
	for name, steps := range map[string][]string{"ended": {"maintenance off"}, "expired": {"wait 4s"}} {
		t.Run(name, func(t *testing.T) {
			withWrongClocks(t, func(w *world, handOver func()) {
				_, err := w.manager.StartMaintenance(w.t.Context(), 3*time.Second, "")
				require.NoError(w.t, err)
				w.tell(steps...)
				handOver()
				assert.Nil(w.t, w.manager.Maintenance())
			})
		})
	}
}

func TestClockSkewDoesNotProlongMaintenanceWindow(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		_, err := w.manager.StartMaintenance(w.t.Context(), 3*time.Second, "")
		require.NoError(w.t, err)
		handOver()
		elapse(4 * time.Second)
		assert.Nil(w.t, w.manager.Maintenance())
	})
}

func TestClockSkewDoesNotDropOrReorderLatestReport(t *testing.T) {
	withWrongClocks(t, func(w *world, handOver func()) {
		for range 5 {
			require.NoError(w.t, w.rebalance(w.t.Context()))
		}
		handOver()
		run, err := w.manager.Rebalance(w.t.Context(), rebalance.Request{})
		require.NoError(w.t, err)
		last, err := run.Wait(w.t.Context())
		require.NoError(w.t, err)
		assert.Equal(w.t, last.ID, w.reports()[0].ID)
		handOver()
		assert.Equal(w.t, last.ID, w.reports()[0].ID)
	})
}
