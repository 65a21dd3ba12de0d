//go:build !race

// The race detector makes sync.Pool drop buffers, so under it the encoder allocates more.

package users

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestRestoringUsersTakesLinearWork(t *testing.T) {
	hashes, err := Seeded("seed").With("a password")
	require.NoError(t, err)
	saved := List{}
	for i := range maxUsers {
		saved[fmt.Sprint("user", i)] = account{[]cluster.Role{"data_reader:orders"}, hashes}
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	merged, err := List(nil).merge(saved)
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Equal(t, saved, merged)
	assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*maxSize), "the list is encoded once, not for each user")
}
