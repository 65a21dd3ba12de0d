package etcd

import (
	"compress/flate"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/memcap"
)

func TestValueThatExpandsWithoutEndIsRefused(t *testing.T) {
	memcap.Run(t, func() {
		var block strings.Builder
		w, err := flate.NewWriter(&block, flate.BestCompression)
		require.NoError(t, err)
		_, err = w.Write(make([]byte, 1<<20))
		require.NoError(t, err)
		require.NoError(t, w.Flush())
		_, err = decode("1z " + strings.Repeat(block.String(), 1024))
		assert.ErrorContains(t, err, "expands to more than")
	})
}
