package restarts

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// parameter returns a parameter of the bucket on each engine, in the order of their names.
func (c *cluster) parameter(key string) (values []string) {
	for _, name := range slices.Sorted(maps.Keys(c.engines)) {
		values = append(values, c.engines[name].Statistics("b")["ep_"+key])
	}
	return values
}

func (c *cluster) setParameter(name, key, value string) {
	c.onEngine(name, "b", func(engine *kv.Client) error { return engine.SetParam(c.t.Context(), key, value) })
}

func (c *cluster) edit(s rebalance.BucketSettings) rebalance.BucketChange {
	c.t.Helper()
	change, err := c.manager.EditBucket(c.t.Context(), "b", rebalance.BucketEdit{BucketSettings: s, Confirm: true})
	require.NoError(c.t, err)
	return change
}

func (c *cluster) problems() string { return strings.Join(c.status().Buckets[0].Problems, "\n") }

func withSettings(t *testing.T, s rebalance.BucketSettings, test func(t *testing.T, c *cluster)) {
	t.Helper()
	long.Only(t)
	withoutBucket(t, 2, time.Millisecond, func(t *testing.T, c *cluster) {
		require.NoError(t,
			c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1, BucketSettings: s}))
		c.settle()
		test(t, c)
	})
}

func TestDefaultSettingsAreLearnedToo(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "none"}, func(t *testing.T, c *cluster) {
		c.reopenAsRelease06(func() {})
		assert.Equal(t, "seqno", c.status().Buckets[0].ConflictResolution, "it has been learned")
	})
}

func TestSettingsAreOnlyLearnedOnceAllServersAnswer(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "1h"}, func(t *testing.T, c *cluster) {
		var silence *fault.Fault
		c.reopenAsRelease06(func() { silence = c.refuse(fault.Match{Node: "n1"}, mcbp.OpStat, mcbp.StatusInternalError) })
		assert.Contains(t, c.problems(), "max_ttl is 1h on n0, and unknown on n1; the store has no value yet")
		assert.NotContains(t, c.storedValue("bucket-config/b"), "max_ttl")

		silence.Remove()
		c.settle()
		c.restart("n0")
		assert.Equal(t, []string{"3600", "3600"}, c.parameter("max_ttl"))
		c.requireHealthy()
	})
}

func TestSettingsOnWhichEnginesDisagreeAreLeftToTheOperator(t *testing.T) {
	chosen := rebalance.BucketSettings{MaxTTL: "1h", ConflictResolution: "lww"}
	withSettings(t, chosen, func(t *testing.T, c *cluster) {
		c.reopenAsRelease06(func() {
			c.stop("n1")
			c.start("n1")
		})
		actortest.Elapse(time.Minute)
		assert.Contains(t, c.problems(), "max_ttl is 1h on n0, but none on n1")
		assert.Contains(t, c.problems(), "shearpin buckets edit b --conflict-resolution lww")
		assert.Equal(t, []string{"3600", "0"}, c.parameter("max_ttl"))

		c.edit(chosen)
		assert.Equal(t, []string{"3600", "3600"}, c.parameter("max_ttl"))
		assert.Equal(t, "conflict_resolution is seqno on n1 instead of lww, and a running engine can't change it. "+
			"Restart those engines by hand, one at a time: a rolling restart would wait for a healthy cluster", c.problems())
		c.restart("n1")
		c.requireHealthy()
		_, err := c.manager.EditBucket(t.Context(), "b", rebalance.BucketEdit{
			ConflictResolution: "seqno",
		})
		require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
	})
}

func TestSettingsThatDifferAreCorrectedOrReported(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{}, func(t *testing.T, c *cluster) {
		c.setParameter("n0", "max_ttl", "5")
		actortest.Elapse(time.Minute + time.Second)
		assert.Equal(t, []string{"0", "0"}, c.parameter("max_ttl"))

		refusal := c.refuse(fault.Match{Node: "n1"}, mcbp.OpSetParam, mcbp.StatusNotSupported)
		change := c.edit(rebalance.BucketSettings{MaxTTL: "1h"})
		assert.Contains(t, strings.Join(change.Limits, "\n"), "n1 still has the old settings")
		assert.Contains(t, c.problems(), "max_ttl is none on n1 instead of 1h, and could not be corrected (")
		c.settle()
		refusal.Remove()
		c.settle()
		assert.Equal(t, []string{"3600", "3600"}, c.parameter("max_ttl"))
		c.requireHealthy()
	})
}

func TestNodeReceivesMissedSettingsBeforeAnyVBucketCopy(t *testing.T) {
	withSettings(t, rebalance.BucketSettings{MaxTTL: "1m"}, func(t *testing.T, c *cluster) {
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0"}}))
		c.edit(rebalance.BucketSettings{MaxTTL: "none"})
		require.Equal(t, []string{"0", "60"}, c.parameter("max_ttl"))

		refusal := c.refuse(fault.Match{Node: "n1"}, mcbp.OpSetParam, mcbp.StatusNotSupported)
		both := rebalance.Request{Keep: []string{"n0", "n1"}}
		run, err := c.manager.Rebalance(t.Context(), both)
		require.NoError(t, err)
		report, _ := run.Wait(t.Context())
		require.ErrorContains(t, report.Err, "correcting the settings")
		refusal.Remove()
		c.settle()
		c.completes(c.manager.Rebalance(t.Context(), both))
		assert.Equal(t, []string{"0", "0"}, c.parameter("max_ttl"))
	})
}

func TestBucketWithConflictingSettingsIsNotTakenOver(t *testing.T) {
	withoutBucket(t, 3, time.Millisecond, func(t *testing.T, c *cluster) {
		create := func(s rebalance.BucketSettings) error {
			return c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, BucketSettings: s, NoReplicas: true})
		}
		c.createByHand("n0", "persistent;conflict_resolution_type=lww;max_ttl=60")
		c.createByHand("n1", "persistent;conflict_resolution_type=lww")
		require.ErrorContains(t, create(rebalance.BucketSettings{}), "max_ttl 1m on n0, but none on n1")
		require.ErrorContains(t, create(rebalance.BucketSettings{MaxTTL: "1h", ConflictResolution: "seqno"}), "cannot be changed")

		require.NoError(t, create(rebalance.BucketSettings{MaxTTL: "1h"}))
		assert.Equal(t, []string{"3600", "3600", "3600"}, c.parameter("max_ttl"))
		assert.Equal(t, []string{"lww", "lww", "lww"}, c.parameter("conflict_resolution_type"))
	})
}
