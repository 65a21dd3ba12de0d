//go:build long

package faults

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

func (w *world) copiesOn(node string) int {
	return len(slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return !w.chainOf(at).Contains(node) }))
}

// selfHealing runs a test on a cluster that fails nodes over, rebuilds their replicas
// and adds them back.
func selfHealing(t *testing.T, name string, nodes int, test func(*testing.T, *world)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		inTime(t, func(t *testing.T) {
			w := newWorld(t, shape{nodes: nodes, replicas: 1, agents: true, onlyDCP: true}, 1, new(counts))
			require.True(t, w.takesDurableWrites())
			w.tell("wait 4s", "auto after_s=3 rebuild_after_s=1 add_back_after_s=3")
			test(t, w)
			w.check()
		})
	})
}

func TestLeavingNodeIsNotAddedBackAutomatically(t *testing.T) {
	t.Parallel()
	const remove = "shearpin rebalance --remove n3"
	for story, advised := range map[string]string{
		"paused-removal n3, stop n3":                                       remove,
		"paused-removal n3, stop n3, wait 2s, stop-manager, start-manager": remove,
		"paused-removal n3, stop n3, wait 9s, stop-manager, start-manager": remove,
		"stop n3, wait 9s, paused-removal n3, stop n0, wait 1s, start n0":  remove,
		"paused-rebalance n3, stop n3":                                     "shearpin rebalance --keep n0,n1,n2",
		"paused-graceful n3, stop n3":                                      "shearpin add-back n3",
	} {
		selfHealing(t, story, 4, func(t *testing.T, w *world) {
			w.tell(strings.Split(story, ", ")...)
			w.tell("wait 10s", "start n3", "wait 10s")
			require.Zero(t, w.copiesOn("n3"))
			assert.Empty(t, w.withoutReplica())
			assert.Equal(t, advised+": ok", w.followAdvice())
			assert.Equal(t, advised == remove, len(w.status().Members) == 3)
			assert.NotEqual(t, advised, w.advisedCommand())
		})
	}
}

func TestTheHealingOfAnotherNodeDoesNotUndoARemoval(t *testing.T) {
	t.Parallel()
	selfHealing(t, "others have room", 4, func(t *testing.T, w *world) {
		before := w.copiesOn("n3")
		w.tell("paused-removal n3", "stop n1", "wait 10s")
		assert.Empty(t, w.withoutReplica())
		assert.LessOrEqual(t, w.copiesOn("n3"), before, "after the rebuild")
		w.tell("stop-manager", "start-manager", "start n1", "wait 15s")
		assert.Zero(t, w.copiesOn("n3"), "after the return")
		assert.Equal(t, "shearpin rebalance --remove n3: ok", w.followAdvice())
		w.awaitWhole()
	})
	selfHealing(t, "replicas come first", 3, func(t *testing.T, w *world) {
		w.tell("paused-removal n2", "stop n1", "wait 10s")
		assert.Empty(t, w.withoutReplica())
		assert.Empty(t, w.advisedCommand(), "without n2, only one copy would be left")
	})
}

func TestAnOperatorCanCancelARemoval(t *testing.T) {
	t.Parallel()
	for _, story := range []string{"shearpin stop", "stop n0, wait 1s, start n0, wait 9s, shearpin rebalance"} {
		selfHealing(t, story, 4, func(t *testing.T, w *world) {
			w.step("paused-removal n3")
			w.tell(strings.Split(story, ", ")...)
			w.tell("wait 4s", "stop n3", "wait 8s", "start n3")
			w.awaitWhole()
			assert.NotZero(t, w.copiesOn("n3"))
		})
	}
}

// Neither the status nor an explanation may advise a command at any moment, because that would
// cancel the return.
func TestNoCommandIsAdvisedForANodeThatReturnsByItself(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{1, 2} { // with two, no node is left for the rebuild
		t.Run(fmt.Sprint(replicas), func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 3, replicas: replicas, agents: true, onlyDCP: true}, 1, new(counts))
				w.tell("wait 4s", "auto after_s=1 rebuild_after_s=1 add_back_after_s=2", "stop n1", "wait 6s")
				for _, step := range []string{"wait 1ms", "start n1, wait 1s, stop-manager, start-manager", "wait 1s"} {
					w.tell(strings.Split(step, ", ")...)
					for range 20 {
						require.Empty(t, w.advisedCommand(), "after %s", step)
						explanation, err := w.manager.Explain(t.Context(), firstBucket, 0)
						require.NoError(t, err)
						for _, f := range explanation.Findings {
							require.NotContains(t, fmt.Sprint(f.Remedies), "add-back")
							require.False(t, w.status().Returns != nil && w.machines["n1"].engine != nil &&
								slices.ContainsFunc(f.Remedies, func(r rebalance.Remedy) bool {
									return r.Command == "shearpin rebalance"
								}), "%v", f)
						}
						elapse(50 * time.Millisecond)
					}
				}
				w.awaitWhole()
			})
		})
	}
}

func TestFailoverAdviceAccountsForAutomaticFailover(t *testing.T) {
	t.Parallel()
	selfHealing(t, "an engine stops", 4, func(t *testing.T, w *world) {
		w.tell("stop n1", "wait 2s")
		assert.Contains(t, w.status().Advice[0].Text, "automatic failover")
		var status rebalance.Status
		w.await("the failover", 5*time.Millisecond, func() bool { status = w.status(); return status.State == rebalance.FailingOver })
		assert.True(t, status.Buckets[0].Map.Planning, "moves are only counted once the failover has changed the maps")
		assert.Empty(t, status.Advice, "a second failover would be refused, or cancel the return")
	})
}
