package stat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestANodeThatSaysNothingNeitherAdmitsNorRefusesClients(t *testing.T) {
	for value, want := range map[string][2]bool{"": {}, "false": {true}, "0": {true}, "true": {false, true}, "1": {false, true}} {
		s := Set{Degraded: value}
		assert.Equal(t, want, [2]bool{s.AdmitsClients(), s.RefusesClients()}, value)
	}
}

func TestANodeWithoutADiskHasNoEphemeralBuckets(t *testing.T) {
	s := Set{BucketType: "ephemeral"}
	assert.True(t, s.IsDiskless())
	assert.False(t, s.IsEphemeral())
	s[FullPolicy] = "fail_new_data"
	assert.True(t, s.IsEphemeral())
	assert.False(t, s.IsCache())
	s[FullPolicy] = "auto_delete"
	assert.True(t, s.IsCache())
}

func TestTheTombstoneAgeIsThatOfTheBucketsType(t *testing.T) {
	for policy, want := range map[string]time.Duration{"": time.Minute, "auto_delete": -time.Second} {
		age, ok := Set{BucketType: "ephemeral", FullPolicy: policy, persistentPurgeAge: "60", ephemeralPurgeAge: "-1"}.TombstoneAge()
		assert.True(t, ok)
		assert.Equal(t, want, age)
	}
}

func TestOnlyAReportedValueCanBeMalformed(t *testing.T) {
	s := Set{Quota: "much"}
	_, err := s.Parse(Quota)
	assert.ErrorContains(t, err, "the node's ep_max_size: ")
	n, err := s.Parse(MemoryUsed)
	assert.NoError(t, err)
	assert.Zero(t, n)
}

func TestCutVBucketOnlyTakesTheStatisticsOfOneVBucket(t *testing.T) {
	vb, name, ok := CutVBucket(OfVBucket(7, "0:id"))
	assert.Equal(t, []any{uint16(7), "0:id", true}, []any{vb, name, ok})
	for _, key := range []string{"vb_active_num", "vb_65536:id", "7:id"} {
		_, _, ok := CutVBucket(key)
		assert.False(t, ok, key)
	}
}
