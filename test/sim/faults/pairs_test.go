//go:build long

package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// A handover must never be worse than none. The tests in this file tell a story with a second fault
// twice, with and without hand_over, and compare what is left once all machines work again.

// harm is what a cluster hasn't repaired by itself. The ledger judges the writes during a story.
type harm struct {
	needsOperator bool
	// short counts the vbuckets that lack a replica, and lost the missing documents that were safe
	// before the story began.
	short, lost int
}

func harmOf(t *testing.T, s shape, seed uint64, story string, handOver bool) (h harm) {
	inTime(t, func(t *testing.T) {
		w := newWorld(t, s, seed, new(counts))
		require.True(t, w.takesDurableWrites())
		w.steps(fmt.Sprintf("auto after_s=30 rebuild_after_s=1 add_back_after_s=3 hand_over=%v, wait 3s", handOver))
		began := time.Now()
		defer w.startWriters()()
		w.steps(story + ", latency 1ms, boot " + strings.Join(w.names, " ") + ", start-manager, wait 5s")
		h.needsOperator = !within(healTime, func() bool {
			status := w.status()
			return healthy(status) && status.State == rebalance.Idle && status.Returns == nil && w.failedOverNodes() == nil
		})
		if h.needsOperator {
			t.Logf("with hand_over=%v: %s", handOver, w.statusJSON())
		}
		w.check()
		for _, b := range w.status().Buckets {
			h.short += b.Map.Short
		}
		for at, writes := range w.ledger.lost {
			for _, lost := range writes {
				// An ephemeral document isn't safe if both of its nodes restart.
				if lost.at.Before(began) && w.bucket(at.bucket).Kind != rebalance.Ephemeral {
					h.lost++
				}
			}
		}
	})
	return h
}

func checkNeverWorse(t *testing.T, s shape, seed uint64, story string) {
	t.Logf("story %s seed=%d\n%s", s.header(), seed, story)
	with := harmOf(t, s, seed, story, true)
	if with == (harm{}) { // the other run can't be better
		return
	}
	without := harmOf(t, s, seed, strings.ReplaceAll(story, "ask ", "announce "), false) // or no machine would reboot
	assert.False(t, with.needsOperator && !without.needsOperator, "only the run with handovers needs an operator")
	assert.LessOrEqual(t, with.short, without.short, "vbuckets that lack a replica")
	assert.LessOrEqual(t, with.lost, without.lost, "lost documents")
}

func TestHandoverIsNeverWorse(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for name, c := range map[string]struct{ bucket, story string }{
		"another node crashes":        {"orders", "shut-down n1, wait 2s, kill n2, start n2, wait 6s"},
		"another node loses its disk": {"orders", "shut-down n1, wait 2s, kill n2, wipe n2, start n2, wait 6s"},
		"the manager's machine is reset": {
			"carts:ephemeral", "announce n1, aim state 3 halt-manager, spring, stop-manager, kill n1, kill-agent n1, shut-down n1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkNeverWorse(t, shape{nodes: 3, replicas: 1, agents: true, declared: []string{c.bucket}}, 1, c.story)
		})
	}
}

func TestRandomPairs(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for i := range uint64(*sims) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			s, story := randomReboot(rand.New(rand.NewPCG(seed, 0)))
			checkNeverWorse(t, s, seed, story)
		})
	}
}

// randomReboot reboots machine A, with a fault in its handover, while it is off, or in its return.
func randomReboot(rng *rand.Rand) (s shape, story string) {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	s = shape{nodes: 3 + rng.IntN(2), replicas: oneOf(rng, 1, 1, 2), agents: true}
	s.declared = strings.Fields(pick("orders", "orders", "orders", "carts:ephemeral", "orders carts:ephemeral"))
	// As in [randomAims], the first part happens at the trap, and hides the second.
	fault := oneOf(rng, [][2]string{
		{"cut B", "kill B, join B, start B"},
		{"cut B", "kill B, wipe B, join B, start B"},
		{"cut B", "kill B, kill-agent B, join B"},
		{"cut B", "wait 8s, join B"},
		{"cut A", "kill A, kill-agent A, join A"},
		{"halt-manager", "stop-manager, start-manager"},
		{"halt-manager", "stop-manager, kill A, kill-agent A"},
		{"halt-manager", "stop-manager, kill B, start B, start-manager"},
	}...)
	kind := pick(afterWrite, afterWrite, afterChain, afterState, afterMove)
	most := map[string]int{afterWrite: 28, afterChain: 6, afterState: 10, afterMove: 16}[kind]
	aimed := fmt.Sprintf("aim %s %d %s, spring, %s", kind, 1+rng.IntN(most), fault[0], fault[1])
	story = pick(
		"announce A 30s, "+aimed+", shut-down A",
		"announce A 30s, "+aimed+", shut-down A",
		"shut-down A, wait "+pick("1ms", "3s")+", "+fault[0]+", "+fault[1],
		"shut-down A, wait 2s, boot A, "+aimed,
	)
	order := rng.Perm(s.nodes)
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "B", fmt.Sprint("n", order[1]))
	story += ", wait " + pick("1ms", "6s", "6s", "40s")
	if rng.IntN(3) == 0 {
		story = "ask A 30s, " + strings.TrimPrefix(story, "announce A 30s, ")
	}
	return s, roles.Replace(story)
}

// withSecondFault lets n1 hand over and stop, after n2's files were saved and more was written.
func withSecondFault(t *testing.T, test func(*testing.T, *world)) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, declared: []string{"orders"}}, 1, new(counts))
		require.True(t, w.takesDurableWrites())
		w.steps("stop n2, save n2, start n2, auto after_s=5 rebuild_after_s=1 add_back_after_s=3 hand_over=true, wait 8s")
		require.True(t, w.takesDurableWrites())
		require.Empty(t, w.shutDown("n1"))
		test(t, w)
	})
}

func TestHandoverLeavesOldCopiesToTheOperatorWhileNewerOnesAreSilent(t *testing.T) {
	race.Slow(t)
	withSecondFault(t, func(t *testing.T, w *world) {
		w.steps("kill n2, boot n1, wait 20s")
		assert.Contains(t, w.status().AutoFailover.Decision.Reason, "would fall back to the copies on n1")
		assert.Contains(t, w.status().Advice[0].Text, "would fall back to the copies on n1")
		w.steps("shearpin failover n2 --allow-unsafe, wait 10s")
		assert.Empty(t, w.check())
		assert.Empty(t, w.ledger.lost)
		assert.NotEmpty(t, w.status().Buckets[0].Losses)
	})
}

func TestHandoverDiscardsNoCopyWithWritesThatOthersHaveLost(t *testing.T) {
	race.Slow(t)
	withSecondFault(t, func(t *testing.T, w *world) {
		w.steps("kill n2, restore n2, start n2, wait 4s")
		require.NotEmpty(t, w.writeTo("n2"))
		w.steps("boot n1, wait 10s")
		assert.NotEmpty(t, w.status().Buckets[0].KeptChanges.On("n1"))
		assert.True(t, w.status().Returns[0].Manual)
		w.recover()
	})
}

func TestHandoverLetsInheritedWritesCommit(t *testing.T) {
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		c, all := w.newClient(), w.allVBuckets()
		defer c.close()
		at := all[slices.IndexFunc(all, func(at vbucket) bool { return w.activeOf(at) == "n1" })]
		w.step("disk-rate -1 n1")
		_, err := c.change(at, documentID{key: "pending"}, document{presence: live, value: "value"}, mcbp.DurabilityPersistToMajority)
		require.Error(t, err)
		w.steps("announce n1, wait 8s")
		require.NotEqual(t, "n1", w.activeOf(at))
		assert.Contains(t, w.status().Buckets[0].Map.AwaitingDisk, "n1")
		require.Empty(t, w.steps("disk-rate 0 n1, shut-down n1"))
		assert.NoError(t, c.get(at, "pending"))
	})
}

func TestHandoverKeepsTheReplicasUntilTheActivesHavePersistedAsMuch(t *testing.T) {
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	withHandovers(t, "orders:replicas=2", func(t *testing.T, w *world) {
		w.step("disk-rate -1 n2")
		require.NotEmpty(t, w.writeTo("n2"))
		w.step("announce n1")
		w.await("the failover", 100*time.Millisecond, func() bool { return w.failedOverNodes() != nil })
		elapse(time.Second)
		assert.Contains(t, w.chains()["orders"].Nodes(), "n1")
		require.Empty(t, w.steps("disk-rate 0 n2, shut-down n1"))
	})
}

func TestASlotThatARepairEmptiesIsRebuilt(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		at := w.allVBuckets()[0]
		chain := w.chainOf(at)
		w.step("stop-manager")
		for i, state := range []mcbp.VBucketState{mcbp.VBucketDead, mcbp.VBucketActive} { // a takeover that no map knows of
			c, err := kv.Connect(t.Context(), w.observe(chain[i]), at.bucket)
			require.NoError(t, err)
			require.NoError(t, c.SetVBucket(t.Context(), at.vb, state, nil))
			require.NoError(t, c.Close())
		}
		w.steps("start-manager, wait 10s")
		assert.Equal(t, []string{"automatic failover: complete"}, w.runs())
		assert.True(t, w.takesDurableWrite(at))
		w.step("shearpin rebalance")
	})
}
