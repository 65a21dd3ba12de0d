package rebalance

import (
	"context"
	"encoding/json"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/race"
)

// giveNodesANewerMap raises the revision of the maps on all nodes, as another manager would.
func (fc *fakeCluster) giveNodesANewerMap() {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	for _, node := range fc.world.nodes {
		var config map[string]any
		if json.Unmarshal(node.config, &config) == nil {
			config["rev"] = 100_000
			node.config, _ = json.Marshal(config) //nolint:errchkjson // it has just been read from JSON
		}
	}
}

// Each operation takes a millisecond. The commands that were on their way when the hold began may
// still finish, but no other change may follow.
func TestAHoldEndsARebalanceAtAnyPoint(t *testing.T) {
	race.Never(t)
	const inFlight = 5 * time.Millisecond
	changes := []string{
		"state active", "state replica", "state dead", "open", "takeover", "delete", "manifest", "configuration", "enable traffic",
	}
	failed := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		var heldSince atomic.Pointer[time.Time]
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number == at {
				fc.giveNodesANewerMap()
				fc.cluster.nodes.Staleness.Invalidate("orders")
				assert.ErrorAs(t, fc.cluster.nodes.Staleness.Check(t.Context(), "orders"), new(*StoreOlderError))
				heldSince.Store(new(time.Now()))
			}
			if since := heldSince.Load(); since != nil && time.Since(*since) > inFlight {
				assert.False(t, slices.Contains(changes, op.What), "%v during the hold", op)
			}
			return after(ctx, time.Millisecond)
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		if report.Outcome == Failed {
			failed++
			assert.ErrorAs(t, report.Err, new(*StoreOlderError))
		}
		require.NoError(t, after(t.Context(), time.Minute))
		fc.world.setGate(nil)
		require.NoError(t, fc.cluster.Adopt(t.Context(), "orders"))
		fc.requireRecovery()
	})
	assertOften(t, failed)
}
