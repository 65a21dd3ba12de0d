package fence

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	_ "github.com/shearpin/shearpin/test/seeds" // fixes the seed of rapid
)

var (
	start  = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	on     = catalog.Fence{Buckets: []string{"orders"}}
	paused = catalog.Fence{Buckets: []string{"orders"}, From: start.Add(time.Hour)}
	wider  = catalog.Fence{Buckets: []string{"carts", "orders"}}
)

func TestWhatIsRecordedOfAFence(t *testing.T) {
	connected, confirmed := agent{isConnected: true}, agent{isConnected: true, hasConfirmed: true}
	for name, c := range map[string]struct {
		stored, wanted catalog.Fence
		agent          agent
		want           catalog.Fence
	}{
		"a window is recorded before the agent hears of it":   {on, paused, connected, paused},
		"its early end is not":                                {paused, on, connected, paused},
		"until the agent has confirmed it":                    {paused, on, confirmed, on},
		"a new bucket must be confirmed too":                  {on, wider, connected, on},
		"a machine that is off doesn't hear of a window":      {on, paused, agent{}, on},
		"a new leader relies on what the last one has stored": {on, on, agent{}, on},
	} {
		next := nextRecords(map[string]catalog.Fence{"": c.stored}, c.wanted, []agent{c.agent})
		assert.Equal(t, c.want, next[""], name)
	}
	assert.Equal(t, on, nextRecords(nil, on, []agent{{}})[""], "the last leader had release 1.4")
	assert.Zero(t, nextRecords(map[string]catalog.Fence{"n0": on}, on, []agent{{node: "new"}})["new"])
}

// Orders and confirmations get lost, and so do writes to the store.
func TestARecordNeverPromisesMoreThanTheAgentDoes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records := map[string]catalog.Fence{"": {}}
		var wanted, followed catalog.Fence
		var a agent
		for range 20 {
			if next := rapid.SampledFrom([]catalog.Fence{{}, on, paused, wider}).Draw(t, "wanted"); !isSame(next, wanted) {
				wanted, a.hasConfirmed = next, false
			}
			if a.isConnected = rapid.Bool().Draw(t, "connected"); rapid.Bool().Draw(t, "stored") {
				records = nextRecords(records, wanted, []agent{a})
			}
			if keepsPromise(wanted, records[""], start) && rapid.Bool().Draw(t, "delivered") {
				followed, a.hasConfirmed = wanted, a.hasConfirmed || rapid.Bool().Draw(t, "confirmed")
			}
			for _, bucket := range wider.Buckets {
				for _, at := range []time.Time{start, paused.From} {
					require.True(t, !records[""].Covers(bucket, at) || followed.Covers(bucket, at))
				}
			}
		}
	})
}
