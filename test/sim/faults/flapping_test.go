//go:build long

package faults

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/race"
)

func (w *world) hasActives(name string) bool {
	return slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool { return w.activeOf(at) == name })
}

func TestAFlappingNodeHandsOverAndWaitsLongerEachTime(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.step("auto after_s=15")
		var waits []time.Duration
		for range 2 {
			for range 3 {
				require.True(t, w.takesDurableWrites())
				w.steps("cut n1, wait 9s, mend-network, wait 6s")
			}
			require.False(t, w.hasActives("n1"))
			require.Empty(t, w.failedOverNodes())
			w.await("the end of the flapping", time.Second, func() bool { return w.status().Nodes[1].Problem == "" })
			began := time.Now()
			w.await("the failback", time.Second, func() bool { return w.hasActives("n1") })
			waits = append(waits, time.Since(began))
			w.step("wait 3s")
		}
		assert.InDelta(t, 20, waits[0].Seconds(), 3)
		assert.InDelta(t, 40, waits[1].Seconds(), 3)
	})
}

func TestAnEngineThatCrashesEveryFewMinutesHandsOver(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		for range 3 {
			require.True(t, w.hasActives("n1"))
			w.steps("kill n1, wait 1s, start n1, wait 70s")
		}
		assert.False(t, w.hasActives("n1"))
		assert.Empty(t, w.failedOverNodes())
		w.step("shearpin rebalance")
		w.step("wait 10s")
		assert.True(t, w.hasActives("n1"), "the manager doesn't undo an operator's rebalance")
		w.step("wait 1m")
	})
}

func TestBlipsOfTheWholeNetworkMoveNothing(t *testing.T) {
	race.Slow(t)
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.step("auto after_s=15")
		for range 4 {
			w.steps("cut n1, cut n2, wait 9s, mend-network, wait 6s")
		}
		assert.Empty(t, w.runs())
	})
}
