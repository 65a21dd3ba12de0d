package nodeagent

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFullDiskIsReportedInError(t *testing.T) {
	_, err := openState("/dev/full", "n1")
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.EqualError(t, err, "agent state /dev/full: no space left on device")
}
