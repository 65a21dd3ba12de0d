package maxttl

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

const carts = 8

func limitsOf(bucket, own int64) Limits {
	if own == inherited {
		return Limits{Bucket: bucket}
	}
	return Limits{Bucket: bucket, Collections: map[uint32]int64{carts: own}}
}

// The model has, for each vbucket, all limits since its creation event.
func TestExactlyTheEditsAreRefusedAfterWhichANewCopyWouldShortenDocuments(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SampledFrom([]int64{inherited, 0, 10, 20, 30})
		now := limitsOf(0, values.Draw(t, "first"))
		vbuckets := [][]int64{{now.own(carts)}}
		var h History
		for _, own := range rapid.SliceOfN(values, 1, 12).Draw(t, "edits") {
			if rapid.IntRange(0, 4).Draw(t, "recreate") == 4 {
				vbuckets = append(vbuckets, []int64{now.own(carts)})
			}
			next := limitsOf(0, own)
			isHigher := func(earlier int64) bool { return next.resolve(earlier) > next.resolve(own) }
			shortens := slices.ContainsFunc(vbuckets, func(had []int64) bool { return had[0] == own && slices.ContainsFunc(had, isHigher) })
			require.Equal(t, shortens, h.Check(now, next) != nil, "%d after %v", own, vbuckets)
			if shortens {
				continue
			}
			h, now = h.After(now, next, uint32(len(vbuckets))).Confirmed(), next
			for vb := range vbuckets {
				vbuckets[vb] = append(vbuckets[vb], own)
			}
		}
	})
}

func TestAnEditOnlyWaitsForAModificationThatCopiesMustNotMiss(t *testing.T) {
	for name, c := range map[string]struct {
		first, now, next Limits
		waits            bool
	}{
		"never modified":           {limitsOf(0, 20), limitsOf(0, 20), limitsOf(0, 10), false},
		"lowered":                  {limitsOf(0, 30), limitsOf(0, 20), limitsOf(0, 10), false},
		"raised":                   {limitsOf(0, 20), limitsOf(0, 30), limitsOf(0, 10), true},
		"raised with the bucket's": {limitsOf(10, 20), limitsOf(10, inherited), limitsOf(10, 5), true},
		"another was raised":       {limitsOf(0, 20), limitsOf(0, 30), Limits{Collections: map[uint32]int64{carts: 30, 9: 1}}, false},
		"the bucket's falls below": {limitsOf(0, inherited), limitsOf(0, 20), limitsOf(10, 20), true},
		"the bucket's stays above": {limitsOf(0, inherited), limitsOf(0, 20), limitsOf(30, 20), false},
	} {
		h := History{}.After(c.first, c.now, 1)
		assert.Equal(t, c.waits, h.MustWait(c.now, c.next), name)
		assert.False(t, h.Confirmed().MustWait(c.now, c.next), name)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	var h History
	for limit := range int64(100) {
		h = h.After(limitsOf(0, limit+1), limitsOf(0, limit+2), 0)
	}
	assert.Len(t, h[carts].Origins, maxOrigins)
	assert.ErrorContains(t, h.Check(limitsOf(0, 101), limitsOf(0, 1)), "such as 2")
	dropped, err := Parse(0, nil)
	require.NoError(t, err)
	assert.Empty(t, h.After(dropped, dropped, 0))
}

func TestStoredHistoryCanBeRead(t *testing.T) {
	var h History
	require.NoError(t, json.Unmarshal([]byte(`{"8":{"pending":true,"raised":true,"origins":[{"limit":-1,"highest":9}],"branches":7}}`), &h))
	assert.Equal(t, History{carts: {Pending: true, Raised: true, Origins: []origin{{inherited, 9}}, Branches: 7}}, h)
}
