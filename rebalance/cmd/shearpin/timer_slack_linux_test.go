//go:build !cgo

package main

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheTimerSlackIsSet(t *testing.T) {
	require.NoError(t, setTimerSlack())
	slack, _, errno := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_GET_TIMERSLACK, 0, 0)
	require.Zero(t, errno)
	assert.EqualValues(t, timerSlack, slack)
}
