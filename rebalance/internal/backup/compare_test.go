package backup

import (
	"fmt"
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
