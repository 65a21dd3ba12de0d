package nodeagent

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFullDiskIsReportedInError(t *testing.T) {
	_, err := openState("/dev/full", "n1")
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.EqualError(t, err, "agent state /dev/full: no space left on device")
}

// A named pipe stands in for the disk: opening it for writing hangs until somebody reads from it.
func TestAWriteThatHangsCountsAsFailed(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "agent.state")
	s := opened(t, path)
	require.NoError(t, s.save(leaderOf(1)))
	require.NoError(t, os.Rename(path, path+".real"))
	require.NoError(t, syscall.Mkfifo(path, 0o600))

	assert.ErrorIs(t, s.save(leaderOf(2)), errStateHangs)
	assert.ErrorIs(t, s.save(leaderOf(1)), errStateHangs, "the late write may yet replace that leader")
	require.NoError(t, s.close())
	_, err := openState(path+".real", "n1")
	require.ErrorIs(t, err, ErrStateInUse, "the late write could overwrite those of the next agent")

	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	require.NoError(t, err)
	defer reader.Close()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		next, err := openState(path+".real", "n1")
		require.NoError(t, err)
		assert.Equal(t, leaderOf(1), next.slot.leader)
		assert.NoError(t, next.close())
	}, time.Minute, 10*time.Millisecond)
}

func TestTheLeaderIsRecordedOnceTheDiskWorksAgain(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "agent.state")
	s := opened(t, path)
	require.NoError(t, os.Rename(path, path+".real"))
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	require.ErrorIs(t, s.save(leaderOf(1)), errStateHangs)

	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	require.NoError(t, err)
	defer reader.Close()
	require.NoError(t, os.Rename(path+".real", path))
	require.Eventually(t, func() bool { return s.save(leaderOf(1)) == nil }, time.Minute, 10*time.Millisecond)
	require.NoError(t, s.close())
	assert.Equal(t, leaderOf(1), opened(t, path).slot.leader)
}
