package memcap

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// limitGrowth lets the address space of this process grow by at most the given number of bytes.
func limitGrowth(t *testing.T, bytes uint64) {
	t.Helper()
	usage, err := os.ReadFile("/proc/self/statm")
	require.NoError(t, err)
	var pages uint64
	_, err = fmt.Sscan(string(usage), &pages)
	require.NoError(t, err)
	limit := pages*uint64(os.Getpagesize()) + bytes
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_AS, &syscall.Rlimit{Cur: limit, Max: limit}))
}
