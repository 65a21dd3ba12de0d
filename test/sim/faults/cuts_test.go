//go:build long

package faults

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// A cut is a fault of the network around n1, and the state in which it finds the cluster.
type cut struct {
	// kind is a key of [rejections], and direction one of [cutDirections].
	kind, direction string
	// window is "none", "open", or "ended" if the operator ends it during the cut.
	window             string
	hasLeader, diskLag bool
	// length is either shorter or longer than the delay of a failover.
	length time.Duration
}

// cutDirections has the steps that cut n1 off, by the connections that fail.
var cutDirections = map[string]string{
	"all":               "cut n1",
	"inbound":           "drop manager n1, drop n0 n1, drop n2 n1",
	"outbound":          "drop n1 n0 n2",
	"all but the nodes": "drop n1 n0 n2, drop manager n1",
}

// isIsolating reports whether neither the manager nor any other node reaches n1.
func (c cut) isIsolating() bool { return c.direction == "all" || c.direction == "inbound" }

func (c cut) String() string {
	return fmt.Sprintf("%s %s for %v window=%s leader=%v lag=%v", c.kind, c.direction, c.length, c.window, c.hasLeader, c.diskLag)
}

const shortCut, longCut = 11 * time.Second, 40 * time.Second

func allCuts() (all []cut) {
	for _, kind := range slices.Sorted(maps.Keys(rejections)) {
		for _, direction := range slices.Sorted(maps.Keys(cutDirections)) {
			for _, length := range []time.Duration{shortCut, longCut} {
				for _, diskLag := range []bool{false, true} {
					for _, window := range []string{"none", "open", "ended"} {
						all = append(all, cut{kind, direction, window, true, diskLag, length})
						if window != "ended" { // only a leader can end a window
							all = append(all, cut{kind, direction, window, false, diskLag, length})
						}
					}
				}
			}
		}
	}
	return all
}

// TestCuts tries the cuts that have once lost writes or needed a person, and -sims others. There
// are 320 in all.
func TestCuts(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	known := []cut{
		{"dropped", "all", "none", true, true, shortCut},
		{"dropped", "all", "none", false, true, shortCut},
		{"dropped", "inbound", "none", true, false, longCut},
		{"prohibited", "all", "none", true, false, longCut},
		{"refused", "all", "none", true, false, longCut},
		{"dropped", "all", "ended", true, false, longCut},
		{"dropped", "all but the nodes", "none", true, false, longCut},
	}
	others := slices.DeleteFunc(allCuts(), func(c cut) bool { return slices.Contains(known, c) })
	seeds.Rand().Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for _, c := range append(known, others[:min(*sims, len(others))]...) {
		t.Run(c.String(), func(t *testing.T) { withFences(t, orders, c.run) })
	}
}

func (c cut) run(t *testing.T, w *world) {
	served, rollbacks := w.servedBy("n1"), w.rollbacks()
	if c.diskLag {
		w.steps("disk-rate -1 n1, wait 3s")
	}
	if c.window != "none" {
		w.step("maintenance on")
	}
	if !c.hasLeader {
		w.step("stop-manager")
	}
	w.steps("cuts " + c.kind + ", " + cutDirections[c.direction])
	c.endure(t, w, served)
	wasFailedOver := w.activeOf(served[0]) != "n1"
	require.Equal(t, c.isIsolating() && c.hasLeader && c.window == "none" && c.length == longCut, wasFailedOver, "failed over")
	if c.isIsolating() && c.window == "none" {
		assert.Empty(t, w.servedBy("n1"), "n1 isn't fenced")
	}

	w.step("mend-network")
	elapse(20 * time.Second)
	if !wasFailedOver {
		assert.Equal(t, served, w.servedBy("n1"), "the fence outlasts the cut")
	}
	w.step("disk-rate 0 n1")
	assert.True(t, within(20*time.Second, w.takesDurableWrites), "the replicas don't follow their actives")
	assert.Empty(t, w.unusable(), "the healed cut needs a person")
	w.steps("maintenance off, wait 10s")
	w.await("a whole cluster", time.Second, w.whole)
	if !wasFailedOver {
		assert.Equal(t, rollbacks, w.rollbacks(), "a replica has rolled back")
		assert.Equal(t, served, w.servedBy("n1"))
		w.requireNoLoss()
	}
}

// endure lets the cut last. Meanwhile n1 must not serve what has been failed over, and must serve
// all its vbuckets if it can't be failed over.
func (c cut) endure(t *testing.T, w *world, served []vbucket) {
	const noticeTime = 10 * time.Second
	var failedOver time.Time
	mustEnd := c.window == "ended"
	for began := time.Now(); time.Since(began) < c.length; elapse(500 * time.Millisecond) {
		if mustEnd && time.Since(began) >= 5*time.Second {
			mustEnd = false
			w.step("maintenance off")
		}
		if failedOver.IsZero() && w.activeOf(served[0]) != "n1" {
			failedOver = time.Now()
		}
		switch {
		case !failedOver.IsZero() && time.Since(failedOver) >= noticeTime:
			require.Empty(t, w.servedBy("n1"), "n1 takes writes after its failover")
		case !c.isIsolating() || c.window == "open":
			require.Equal(t, served, w.servedBy("n1"), "n1 is fenced without need")
		}
	}
}

// rollbacks returns how often each node's engine has rolled back a copy of the first bucket.
func (w *world) rollbacks() map[string]int {
	counts := map[string]int{}
	for _, node := range w.names {
		client := w.connectTo(node, w.buckets[0].Name)
		stats := map[string]string{}
		require.NoError(w.t, client.Stats(w.t.Context(), "", func(key, value string) { stats[key] = value }))
		require.NoError(w.t, client.Close())
		count, err := strconv.Atoi(stats["ep_rollback_count"])
		require.NoError(w.t, err)
		counts[node] = count
	}
	return counts
}
