package store_test

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/memcap"
)

// zeros never ends.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

func TestEndlessLineInABackupIsRefused(t *testing.T) {
	memcap.Run(t, func() {
		_, backup := backedUp(t)
		header, _, _ := strings.Cut(string(backup), "\n")
		for start, why := range map[string]string{"": "line 1 is longer than 4096", header + "\n": "line 2 is longer than 134217728"} {
			err := store.Restore(t.Context(), io.MultiReader(strings.NewReader(start), zeros{}), store.NewMemory())
			assert.ErrorContains(t, err, why)
		}
	})
}

// The manager allocates by both numbers.
func TestBucketWithAbsurdNumbersIsRefused(t *testing.T) {
	buckets, err := store.NewBuckets(t.Context(), store.NewMemory())
	require.NoError(t, err)
	_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "wide", VBuckets: 1 << 30})
	require.ErrorContains(t, err, "1073741824 vbuckets")
	_, err = buckets.Create(t.Context(), store.BucketDoc{Name: "deep", VBuckets: 1, Replicas: 1 << 30})
	require.ErrorContains(t, err, "1073741824 replicas")
}
