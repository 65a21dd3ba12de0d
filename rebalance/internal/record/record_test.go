package record_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Earlier releases have stored these keys, and their agents mirror these records.
func TestKeysAndMirroredRecordsAreThoseOfEarlierReleases(t *testing.T) {
	keys := map[bool][]string{}
	for _, row := range record.Table() {
		keys[row.Mirrored] = append(keys[row.Mirrored], row.Prefix)
		_, found := record.Find(row.Prefix)
		assert.Equal(t, row, found, "another row hides this one")
	}
	assert.Subset(t, keys[true], strings.Fields("users erasures bucket-config/ diverged/ findings/"))
	assert.Subset(t, keys[false], strings.Fields(`schema generation epoch copied term replaced filling versions/ origin cluster identity
		removed_users running reports/ auto_failover maintenance stalls ignored-buckets lost-machines buckets/ gaps/ balanced/ scrub/`))
}

func TestFindOnlyTakesAFamilysKeyAsAPrefix(t *testing.T) {
	key, row := record.Find("findings/orders")
	assert.Equal(t, record.Findings.Of("orders"), key)
	assert.True(t, row.Mirrored)
	_, row = record.Find("users2")
	assert.Zero(t, row)
}

func TestAMissingRecordIsZeroAndNoError(t *testing.T) {
	r := record.At[[]string](store.NewMemory(), record.IgnoredBuckets)
	value, revision, err := r.Read(t.Context())
	require.NoError(t, err)
	assert.Nil(t, value)
	assert.Zero(t, revision)
	assert.NoError(t, r.Delete(t.Context()))
}

func TestBytesAreStoredAsTheyAreAndOtherValuesAsJSON(t *testing.T) {
	ctx, s := t.Context(), store.NewMemory()
	require.NoError(t, record.At[[]byte](s, record.Origin).Save(ctx, []byte("abc")))
	require.NoError(t, record.At[uint64](s, record.Epoch).Save(ctx, 1<<63))
	require.NoError(t, record.At[[]string](s, record.RemovedUsers).Save(ctx, []string{"app"}))
	for key, want := range map[string]string{"origin": "abc", "epoch": "9223372036854775808", "removed_users": `["app"]`} {
		stored, _, err := s.Get(ctx, key)
		require.NoError(t, err)
		assert.Equal(t, want, string(stored))
	}
}

func TestAnUpdateStartsAgainAfterAConcurrentWrite(t *testing.T) {
	for outcome, want := range map[record.Outcome]uint64{record.Put: 11, record.Remove: 0} {
		r := record.At[uint64](store.NewMemory(), record.Epoch)
		require.NoError(t, r.Save(t.Context(), 1))
		var seen []uint64
		_, revision, err := r.Update(t.Context(), func(value *uint64, _ uint64) (record.Outcome, error) {
			if seen = append(seen, *value); len(seen) == 1 {
				require.NoError(t, r.Save(t.Context(), 10))
			}
			*value++
			return outcome, nil
		})
		require.NoError(t, err)
		assert.Equal(t, []uint64{1, 10}, seen)
		stored, storedRevision, err := r.Read(t.Context())
		require.NoError(t, err)
		assert.Equal(t, want, stored)
		assert.Equal(t, storedRevision, revision)
	}
}

func TestAnEditThatFailsOrLeavesTheRecordWritesNothing(t *testing.T) {
	r := record.At[uint64](store.NewMemory(), record.Epoch)
	refusal := fmt.Errorf("the edit's own: %w", store.ErrConflict) // it is not retried
	for outcome, want := range map[record.Outcome]error{record.Put: refusal, record.Leave: nil} {
		_, _, err := r.Update(t.Context(), func(value *uint64, _ uint64) (record.Outcome, error) {
			*value = 1
			return outcome, want
		})
		assert.Equal(t, want, err)
		_, revision, err := r.Read(t.Context())
		require.NoError(t, err)
		assert.Zero(t, revision)
	}
}

func TestAnUnreadableRecordCanBeReplacedButNotEdited(t *testing.T) {
	ctx, s := t.Context(), store.NewMemory()
	require.NoError(t, record.At[[]byte](s, record.Epoch).Save(ctx, []byte("null")))
	r := record.At[uint64](s, record.Epoch)
	_, _, err := r.Update(ctx, func(*uint64, uint64) (record.Outcome, error) { return record.Put, nil })
	require.ErrorAs(t, err, new(*store.CorruptError))
	assert.NoError(t, r.Save(ctx, 1))
}
