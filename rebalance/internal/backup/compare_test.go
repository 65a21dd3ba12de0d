package backup

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDifferencesAreFoundInEveryPart(t *testing.T) {
	for _, parts := range []int{1, 3} {
		var c comparer
		require.NoError(t, c.match(parts, func(yield func(version) error) error {
			for _, count := range []int{2000, 1900} {
				for i := range count {
					fingerprint, err := fingerprintOf("shop.items", change{key: fmt.Append(nil, i)})
					require.NoError(t, err)
					require.NoError(t, yield(version{fingerprint: fingerprint, required: i%2 == 0}))
				}
			}
			return nil
		}))
		assert.Equal(t, 50, c.differences)
	}
}

// testdata/catch-up-0.9.json was written by that release for an engine 8.0.1. Never change it.
func TestStoredCheckpointCanBeRead(t *testing.T) {
	var p checkpoint
	require.NoError(t, ReadSealed("testdata/catch-up-0.9.json", &p))
	text, err := Seal(p)
	require.NoError(t, err)
	stored, err := os.ReadFile("testdata/catch-up-0.9.json")
	require.NoError(t, err)
	assert.JSONEq(t, string(stored), string(text))
}
