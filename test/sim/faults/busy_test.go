//go:build long

package faults

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/race"
)

const (
	stallDisks   = "disk-rate -1 n0, disk-rate -1 n1, disk-rate -1 n2, disk-rate -1 n3"
	releaseDisks = "disk-rate 0 n0, disk-rate 0 n1, disk-rate 0 n2, disk-rate 0 n3"
)

func TestHandoversAndRebalancesSurviveAFaultWhileManyMovesWait(t *testing.T) {
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	t.Parallel()
	for _, run := range []string{"announce n1", "start-rebalance n1"} {
		for _, fault := range []string{"wait 1s", "stop-manager", "kill n1", "kill n2"} {
			for _, waitsFor := range []string{"disks", "turns"} {
				t.Run(run+"/"+fault+"/"+waitsFor, func(t *testing.T) {
					t.Parallel()
					inTime(t, func(t *testing.T) { interruptWaitingMoves(t, run, fault, waitsFor == "turns") })
				})
			}
		}
	}
}

// interruptWaitingMoves causes a fault while more moves are open than may switch at once. If
// afterBarrier is set, they already have both chains in their topology.
func interruptWaitingMoves(t *testing.T, run, fault string, afterBarrier bool) {
	w := newWorld(t, shape{nodes: 4, replicas: 2, agents: true, declared: []string{"orders:vbuckets=96"}}, 1, new(counts))
	require.True(t, w.takesDurableWrites())
	w.steps("auto after_s=30 rebuild_after_s=1 add_back_after_s=3 hand_over=true, wait 3s, " + stallDisks)
	for _, node := range w.names {
		require.NotEmpty(t, w.writeTo(node))
	}
	awaitMovesAt := func(step rebalance.Step, least int) {
		w.await("many waiting moves", 50*time.Millisecond, func() bool {
			var moves []rebalance.MoveStatus
			if progress := w.status().Progress; progress != nil {
				moves = slices.Clone(progress.InFlight)
			}
			return len(slices.DeleteFunc(moves, func(m rebalance.MoveStatus) bool { return m.Step != step })) >= least
		})
	}
	w.step(run)
	isHandover := run == "announce n1"
	if isHandover { // it only waits for disks once
		awaitMovesAt(rebalance.StepBarrier, 24)
	} else {
		awaitMovesAt(rebalance.StepPersist, 24)
	}
	stop := w.startWriters()
	if afterBarrier && isHandover {
		w.steps("latency 20ms, " + releaseDisks + ", wait 300ms")
	} else if afterBarrier {
		w.steps("latency 20ms, " + releaseDisks)
		awaitMovesAt(rebalance.StepBarrier, 12)
	}
	w.steps(fault + ", latency 1ms, " + releaseDisks + ", start-manager, wait 3s")
	stop()
	if isHandover {
		w.step("shut-down n1")
	}
	w.steps("boot n0 n1 n2 n3, wait 3s")
	w.await("a healthy cluster", time.Second, func() bool { return w.status().State == rebalance.Idle && healthy(w.status()) })
	assert.Empty(t, w.check())
	assert.True(t, w.takesDurableWrites())
}

// Two replicas keep the majority, so no write waits for the node that leaves. But one that only its
// active had to persist may be on no other disk.
func TestHandoverWaitsUntilTheActivesHaveTheirDurableWritesOnDisk(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		w.stallWithDurableWrite("n2")
		w.steps("announce n1, wait 8s")
		assert.False(t, slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) == "n1" }))
		assert.Empty(t, w.failedOverNodes())
		require.Empty(t, w.steps("disk-rate 0 n2, shut-down n1"))
	})
}

// stallWithDurableWrite stalls a node's disk, and then writes to one of n2's actives.
func (w *world) stallWithDurableWrite(node string) {
	needs.That(w.t, *program == "", "embedded nodes, whose disks can be stalled")
	c, all := w.newClient(), w.allVBuckets()
	defer c.close()
	at := all[slices.IndexFunc(all, func(at vbucket) bool { return w.activeOf(at) == "n2" })]
	w.step("disk-rate -1 " + node)
	require.NoError(w.t, c.write(at, mcbp.DurabilityMajority))
}

// The node that leaves may have the only disk with these writes.
func TestHandoverIsRefusedIfAnActiveCannotPersistItsDurableWrites(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for name, leave := range map[string]func(*world) string{
		"by the deadline":   func(w *world) string { return w.steps("ask n1 30s, shut-down n1") },
		"without progress":  func(w *world) string { return w.steps("ask n1 30m, shut-down n1") },
		"graceful failover": func(w *world) string { return fmt.Sprint(w.complete("graceful", []string{"n1"})) },
	} {
		t.Run(name, func(t *testing.T) {
			withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
				w.stallWithDurableWrite("n2")
				why := "writes have not reached the disk of n2"
				if name == "without progress" { // by then the health check has noticed the disk too
					why = "n2: it has written none of its latest changes to disk"
				}
				assert.Contains(t, leave(w), why)
				assert.Empty(t, w.failedOverNodes())
				w.steps("disk-rate 0 n2, boot n1, wait 15s, shearpin rebalance")
			})
		})
	}
}

// With two replicas, no other wait concerns a plain write to a vbucket that doesn't move.
func TestHandoverIsRefusedIfAnotherDiskLacksAPlainWrite(t *testing.T) {
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		c, all := w.newClient(), w.allVBuckets()
		defer c.close()
		w.step("disk-rate -1 n2")
		require.NoError(t, c.write(all[slices.IndexFunc(all, func(at vbucket) bool { return w.activeOf(at) == "n0" })], 0))
		assert.Contains(t, w.steps("ask n1 20s, shut-down n1"), "writes have not reached the disk of n2")
		assert.Empty(t, w.failedOverNodes())
		w.step("disk-rate 0 n2")
	})
}

func TestHandoverIsNotRefusedForTheDiskOfTheNodeThatLeaves(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		w.stallWithDurableWrite("n1")
		w.step("ask n1 30s")
		require.NoError(t, <-w.machines["n1"].handover)
		w.machines["n1"].handover = nil
		w.steps("disk-rate 0 n1, shut-down n1")
	})
}

// A bad disk is a common reason for a graceful failover.
func TestAGracefulFailoverDoesNotWaitForTheDiskOfTheNodeThatLeaves(t *testing.T) {
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		c := w.newClient()
		defer c.close()
		w.step("disk-rate -1 n1")
		for _, at := range w.allVBuckets() {
			require.NoError(t, c.write(at, mcbp.DurabilityMajority))
		}
		require.NoError(t, w.complete("graceful", []string{"n1"}))
		assert.Equal(t, []string{"n1"}, w.failedOverNodes())
		w.steps("disk-rate 0 n1, shearpin add-back n1, shearpin rebalance")
	})
}

// The wait that the buckets share has ended before the disks began to hang.
func TestHandoverOfALaterBucketDoesNotMoveOntoAHangingDisk(t *testing.T) {
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	withHandovers(t, "a b c:replicas=2:vbuckets=12", func(t *testing.T, w *world) {
		c := w.newClient()
		defer c.close()
		last := slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return at.bucket != "c" || w.activeOf(at) != "n1" })
		plain, durable := last[0], last[1]
		w.step("announce n1")
		w.awaitMoves()
		w.steps("disk-rate -1 n0, disk-rate -1 n2")
		require.NoError(t, c.write(plain, 0))
		require.NoError(t, c.write(durable, mcbp.DurabilityMajority))
		require.Equal(t, "n1", w.activeOf(plain))
		w.steps("latency 1ms, wait 15s")
		assert.Equal(t, "n1", w.activeOf(plain))
		assert.Equal(t, "n1", w.activeOf(durable))
		require.Empty(t, w.steps("disk-rate 0 n0, disk-rate 0 n2, shut-down n1"))
	})
}
