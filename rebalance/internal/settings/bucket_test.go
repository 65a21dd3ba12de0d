package settings

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestBucketSettingsAreValidatedAndNormalized(t *testing.T) {
	for _, c := range []struct {
		kind              cluster.BucketKind
		name, given, want string // want is empty if the value is refused
	}{
		{"", "max_ttl", "1h30m0s", "90m"},
		{"", "max_ttl", "48h", "2d"},
		{"", "max_ttl", "none", "none"},
		{"", "max_ttl", "2147483647s", "2147483647s"},
		{"", "max_ttl", "2147483648s", ""},
		{"", "max_ttl", "0", "none"},
		{"", "max_ttl", "86400", "1d"},
		{"", "max_ttl", "NONE", "none"},
		{"", "max_ttl", "1D12H", "36h"},
		{"", "max_ttl", "1M", ""},
		{"", "max_ttl", "-1", ""},
		{"", "tombstone_age", "259200", ""},
		{"", "tombstone_age", "0.5d", "12h"},
		{cluster.Ephemeral, "tombstone_age", "3", ""},
		{cluster.Ephemeral, "tombstone_age", "-1", ""},
		{cluster.Ephemeral, "tombstone_age", "0", "0s"},
		{cluster.Ephemeral, "tombstone_age", "None", "none"},
		{"", "min_durability", "majorityAndPersistActive", "majority_and_persist_active"},
		{"", "min_durability", "PERSIST_TO_MAJORITY", "persist_to_majority"},
		{"", "kind", "membase", "persistent"},
		{"", "eviction", "valueOnly", "value_only"},
		{"", "eviction", "noEviction", ""},
		{"Ephemeral", "eviction", "noEviction", "fail_new_data"},
		{"", "conflict_resolution", "timestamp", "lww"},
		{"", "backend", "_", ""},
		{"", "max_ttl", "-1d", ""},
		{"", "max_ttl", "1500ms", ""},
		{"", "max_ttl", "1h;dbname=/", ""},
		{"", "min_durability", "persist_to_majority", "persist_to_majority"},
		{cluster.Ephemeral, "min_durability", "persist_to_majority", ""},
		{"", "tombstone_age", "59s", ""},
		{"", "tombstone_age", "none", ""},
		{cluster.Ephemeral, "tombstone_age", "59s", "59s"},
		{cluster.Ephemeral, "backend", "magma", ""},
		{"", "conflict_resolution", "custom", ""},
	} {
		b, s := cluster.BucketConfig{Name: "b", Kind: c.kind}, named(c.name, c.kind)
		s.Set(&b, c.given)
		b, err := CheckBucket(b)
		if c.want == "" {
			require.ErrorIs(t, err, cluster.ErrInvalidSetting, "%v", c)
			continue
		}
		require.NoError(t, err)
		stored, _ := s.lookup(b)
		assert.Equal(t, c.want, stored)
	}
}

func TestTheTombstoneAgeOfAFullCacheIsNeitherAdoptedNorCorrected(t *testing.T) {
	engine := func(age string) Stats {
		return Stats{"ep_bucket_type": "ephemeral", "ep_ephemeral_full_policy": "auto_delete", "ep_ephemeral_metadata_purge_age": age}
	}
	cache := WithDefaults(cluster.BucketConfig{Kind: cluster.Ephemeral, Eviction: cluster.AutoDelete})
	assert.Equal(t, cache, Adopt(cache, Reports{"n0": engine("50"), "n1": engine("1"), "n2": engine("86400")}, ""))
	assert.EqualValues(t, "1h", Adopt(cache, Reports{"n0": engine("3600")}, "").TombstoneAge)
	assert.EqualValues(t, "90s", Adopt(cache, Reports{"n0": engine("90")}, "").TombstoneAge)
	assert.EqualValues(t, "50s", Adopt(cache, Reports{"n0": engine("50")}, "50s").TombstoneAge)
	assert.EqualValues(t, "50s", Learn(cluster.BucketConfig{Kind: cluster.Ephemeral}, Reports{"n0": engine("50")}).TombstoneAge)
	assert.Empty(t, Corrections(cache, engine("59"), cluster.BucketSettings{}))
	assert.Len(t, Corrections(cache, engine("-1"), cluster.BucketSettings{}), 1)
	assert.Len(t, Corrections(cache, engine("3600"), cluster.BucketSettings{TombstoneAge: "default"}), 1)
	cache.TombstoneAge = "1d"
	assert.Len(t, Corrections(cache, engine("59"), cluster.BucketSettings{}), 1)
}

func TestUnsupportedEngineSettingIsReportedOnlyIfUsed(t *testing.T) {
	b, reports := WithDefaults(cluster.BucketConfig{}), Reports{"n0": {}}
	assert.Empty(t, Differences(b, []string{"n0"}, reports, nil))
	b.MinDurability = "majority"
	assert.Equal(t,
		[]cluster.HealthProblem{Problemf([]string{"n0"}, "min_durability majority is not supported on n0. Upgrade those nodes")},
		Differences(b, []string{"n0"}, reports, nil))
}
