package restarts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

func TestRaiseOfMaxTTLFailsUntilAllServersHaveIt(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "1m"}, func(t *testing.T, c *cluster) {
		raised := rebalance.BucketSettings{MaxTTL: "1h"}
		refusal := c.refuse(fault.Match{Node: "n1"}, mcbp.OpSetParam, mcbp.StatusNotSupported)
		for range 2 { // the second edit finds its value in the store
			_, err := c.manager.EditBucket(t.Context(), "b", rebalance.BucketEdit{BucketSettings: raised})
			require.ErrorContains(t, err, "it still applies on n1")
		}
		refusal.Remove()
		assert.Len(t, c.edit(raised).Limits, 1)
		assert.Equal(t, []string{"3600", "3600"}, c.parameter("max_ttl"))

		c.stop("n1")
		assert.Empty(t, c.edit(raised).Limits, "this is no raise any more")
	})
}

func TestNodeThatJoinsDuringARaiseGetsNoCopyUnderTheOldLimit(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "1m"}, func(t *testing.T, c *cluster) {
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0"}}))
		joining := c.delay("n1", mcbp.OpCollectionsManifest, time.Second)
		both := rebalance.Request{Keep: []string{"n0", "n1"}}
		fails := func(run *rebalance.Run, err error) {
			require.NoError(t, err)
			report, _ := run.Wait(t.Context())
			require.ErrorContains(t, report.Err, "correcting")
			c.settle()
		}
		run, err := c.manager.Rebalance(t.Context(), both)
		require.NoError(t, joining.Wait(t.Context(), 1))
		refusal := c.refuse(fault.Match{Node: "n1"}, mcbp.OpSetParam, mcbp.StatusNotSupported)
		c.edit(rebalance.BucketSettings{MaxTTL: "none"})
		fails(run, err)
		fails(c.manager.Rebalance(t.Context(), both))
		refusal.Remove()
		c.completes(c.manager.Rebalance(t.Context(), both))
		assert.Equal(t, []string{"0", "0"}, c.parameter("max_ttl"))
	})
}

func (c *cluster) delay(node string, op mcbp.Opcode, d time.Duration) *fault.Fault {
	match := fault.Match{Node: node, Direction: fault.Received, Opcodes: []mcbp.Opcode{op}}
	rule, err := c.faults.Add(fault.Rule{Match: match, Do: fault.Delay{For: d}})
	require.NoError(c.t, err)
	return rule
}

func TestNoCopyIsBuiltWhileTheLimitsOfCollectionsCannotBeRead(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{}, func(t *testing.T, c *cluster) {
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0"}}))
		collections := `{"name":"_default","uid":"0"}`
		for id := 8; id < 108; id++ {
			collections += fmt.Sprintf(`,{"name":"c%d","uid":"%x"}`, id, id)
		}
		require.NoError(t, c.engines["n0"].SetManifest("b",
			[]byte(`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[`+collections+`]}]}`)))
		both := rebalance.Request{Keep: []string{"n0", "n1"}}

		refusal := c.refuse(fault.Match{Node: "n0"}, mcbp.OpGetScopeID, mcbp.StatusInternalError)
		run, err := c.manager.Rebalance(t.Context(), both)
		require.NoError(t, err)
		report, _ := run.Wait(t.Context())
		require.ErrorContains(t, report.Err, `reading the maximum TTL of collection "c8" in vb 0`)
		refusal.Remove()
		queries := c.delay("n0", mcbp.OpGetScopeID, time.Millisecond)
		c.settle()
		c.completes(c.manager.Rebalance(t.Context(), both))
		assert.Positive(t, queries.Count())
		assert.Less(t, queries.Count(), 20, "events that arrive together share a query")
	})
}
