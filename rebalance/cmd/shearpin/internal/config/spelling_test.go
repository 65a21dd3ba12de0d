package config_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

func TestTheFileAcceptsCouchbasesSpellingsAndDays(t *testing.T) {
	c, err := config.Parse("c.yaml", []byte(small+`auto_failover: {mode: off, rebuild_after: 1d}
retry: {after: 0.01d}
buckets:
  - {name: a, backend: Couchstore, eviction: fullEviction, max_ttl: 86400}
  - {name: b, kind: Ephemeral, eviction: nruEviction, max_ttl: 0}
`))
	require.NoError(t, err)
	assert.InDelta(t, 86400, float64(c.AutoFailover.RebuildAfter), 0)
	assert.Equal(t, 864*time.Second, c.Retry.After.Of())
	members := []rebalance.Member{{Name: "n0", Addr: "127.0.0.1:11210"}}
	buckets := []rebalance.BucketStatus{
		{Name: "a", Eviction: rebalance.FullEviction, MaxTTL: "1d"},
		{Name: "b", Kind: rebalance.Ephemeral, Eviction: rebalance.AutoDelete, MaxTTL: "none"},
	}
	assert.Empty(t, c.Compare(members, buckets))
	buckets[0].Backend = "magma"
	assert.Len(t, c.Compare(members, buckets), 1)
}

// Couchbase counts this age in days, and its engines in seconds.
func TestATombstoneAgeNeedsAUnit(t *testing.T) {
	for _, age := range []string{"3", "0.04", `"3600"`} {
		_, err := config.Parse("c.yaml", []byte(small+"buckets: [{name: a, tombstone_age: "+age+"}]"))
		assert.ErrorContains(t, err, "with a unit")
	}
}

func TestABooleanInPlaceOfAChoiceGetsTheChoices(t *testing.T) {
	for text, choice := range map[string]string{
		"buckets: [{name: a, compression: false}]":   "passive",
		"buckets: [{name: a, min_durability: true}]": "majority",
		"auto_failover: {mode: true}":                "watch",
	} {
		_, err := config.Parse("c.yaml", []byte(small+text))
		assert.ErrorContains(t, err, choice, text)
	}
}

func TestTheVerifyIntervalMayBeNever(t *testing.T) {
	for text, want := range map[string]time.Duration{"never": 0, "7d": 168 * time.Hour} {
		file, err := config.Parse("c.yaml", []byte(small+"verify_interval: "+text))
		require.NoError(t, err)
		c, err := file.Cluster(slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		assert.Equal(t, want, c.VerifyInterval)
	}
}

func TestTimesAreWrittenAsTheFileSpellsThem(t *testing.T) {
	const times = "verify_interval: 7d\nauto_failover: {mode: off, rebuild_after: never, add_back_after: 30s}"
	file, err := config.Parse("c.yaml", []byte(small+times))
	require.NoError(t, err)
	var text strings.Builder
	require.NoError(t, file.Write(&text))
	for _, want := range []string{"verify_interval: 168h", "rebuild_after: never", "add_back_after: 30s"} {
		assert.Contains(t, text.String(), want)
	}
}
